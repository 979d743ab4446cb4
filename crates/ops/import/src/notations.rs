//! Decides how each column of the CSV files writes its numbers or dates. All values of a column are
//! tried in each notation, and one is chosen only if no other gives them another meaning.

use anyhow::{bail, ensure};
use holdfast_proto::milvus::common::KeyValuePair;
use holdfast_row_files::{
    Cell,
    Notation::{self, DayFirst, DecimalComma, DecimalPoint, MonthFirst},
};
use holdfast_types::{
    CollectionSchema, DataType,
    property::{IMPORT_DATE_ORDER, IMPORT_DECIMAL, Properties},
    shell::option,
};

use crate::{
    Options,
    convert::is_sheet,
    files::Files,
    kinds::{self, Kind},
    layout::field_for,
    profile::{Column, Example, Profile},
    types,
};

/// The two notations of numbers, and the two of dates.
const RIVALS: [[Notation; 2]; 2] = [[DecimalComma, DecimalPoint], [DayFirst, MonthFirst]];

/// The flag that names a notation, and its value.
fn flag(notation: Notation) -> (&'static str, &'static str) {
    match notation {
        DecimalComma => ("--decimal", "comma"),
        DecimalPoint => ("--decimal", "point"),
        DayFirst => ("--date-order", "day-first"),
        MonthFirst => ("--date-order", "month-first"),
    }
}

/// The notations that the options name, for numbers and for dates.
pub(crate) fn given(options: &Options) -> anyhow::Result<[Option<Notation>; 2]> {
    let parse = |value: &Option<String>, rivals: [Notation; 2]| {
        let Some(value) = value else {
            return Ok(None);
        };
        let found = rivals.into_iter().find(|it| flag(*it).1 == value);
        let [(name, one), (_, other)] = rivals.map(flag);
        ensure!(found.is_some(), "{name}: it takes {one} or {other}");
        Ok(found)
    };
    Ok([
        parse(&options.decimal, RIVALS[0])?,
        parse(&options.date_order, RIVALS[1])?,
    ])
}

/// The properties in which a collection remembers the notations that the options name.
pub(crate) fn as_properties(options: &Options) -> Vec<(&'static str, &str)> {
    let decimal = options.decimal.as_deref().map(|it| (IMPORT_DECIMAL, it));
    let dates = options.date_order.as_deref();
    Vec::from_iter(
        decimal
            .into_iter()
            .chain(dates.map(|it| (IMPORT_DATE_ORDER, it))),
    )
}

/// Completes the options with the notations that a collection remembers.
pub(crate) fn recall(properties: &[KeyValuePair], options: &mut Options) {
    for (option, key) in [
        (&mut options.decimal, IMPORT_DECIMAL),
        (&mut options.date_order, IMPORT_DATE_ORDER),
    ] {
        if option.is_none() {
            *option = properties.value(key).map(str::to_owned);
        }
    }
}

/// What the values of a column are in each notation, in the order of [`RIVALS`].
#[derive(Default)]
pub(crate) struct Readings([Rivals; 2]);

#[derive(Default)]
struct Rivals {
    readings: [Reading; 2],
    /// The first value to which the two notations give different meanings, with both.
    ambiguous: Option<(Example, [String; 2])>,
}

#[derive(Default)]
struct Reading {
    /// The first value that the notation rewrites, with the result.
    rewritten: Option<(Example, String)>,
    has_fraction: bool,
    /// How many values are not written in the notation, and the first of them.
    misfits: Option<(u64, Example)>,
}

impl Readings {
    pub(crate) fn add(&mut self, cell: &Cell<'_>, kind: Kind, example: &dyn Fn() -> Example) {
        let text = match (cell, kind) {
            (_, Kind::Nan) => return,
            (Cell::Untyped(text), _) => text.trim(),
            // Only the texts of CSV files are rewritten, so these fit no notation.
            (_, Kind::Text | Kind::Formatted) => "",
            _ => return,
        };
        for (rivals, notations) in self.0.iter_mut().zip(RIVALS) {
            let [one, other] =
                [0, 1].map(|at| rivals.readings[at].add(notations[at], kind, text, example));
            if let (Some(one), Some(other)) = (one, other)
                && one != other
            {
                rivals
                    .ambiguous
                    .get_or_insert_with(|| (example(), [one, other]));
            }
        }
    }
}

impl Reading {
    /// Returns the value in its standard form, if it fits and the rival notation may read it otherwise.
    fn add(
        &mut self,
        notation: Notation,
        kind: Kind,
        text: &str,
        example: &dyn Fn() -> Example,
    ) -> Option<String> {
        let standard = match (kind, notation) {
            (Kind::Integer, DecimalComma | DecimalPoint)
            | (Kind::Time | Kind::LocalTime, DayFirst | MonthFirst) => return None,
            (Kind::Double | Kind::DoubleOrThousands, DecimalPoint) => {
                self.has_fraction = true;
                return (kind == Kind::DoubleOrThousands).then(|| text.to_owned());
            }
            (Kind::Formatted | Kind::DoubleOrThousands, _) => notation.standard(text),
            _ => None,
        };
        let is_kept = |standard: &String| {
            matches!(
                kinds::of(&Cell::Untyped(standard)),
                Some((
                    Kind::Integer | Kind::Double | Kind::DoubleOrThousands | Kind::LocalTime,
                    _
                ))
            )
        };
        let Some(standard) = standard.filter(is_kept) else {
            self.misfits.get_or_insert_with(|| (0, example())).0 += 1;
            return None;
        };
        self.has_fraction |= standard.contains('.');
        self.rewritten
            .get_or_insert_with(|| (example(), standard.clone()));
        Some(standard)
    }

    fn misfit_count(&self) -> u64 {
        self.misfits.as_ref().map_or(0, |it| it.0)
    }
}

/// What the values of a column say about two rival notations.
enum Verdict<'r> {
    Neither,
    Chosen(Notation, &'r Reading),
    /// Only a flag can decide. The text says why, and names it.
    Open(String),
    /// The first value is in the notation that fits best, but the second is not.
    Misfit(&'r Example, &'r Example),
}

impl Rivals {
    /// With `is_typed`, the column is known to have numbers or dates.
    fn judge(
        &self,
        notations: [Notation; 2],
        given: Option<Notation>,
        is_typed: bool,
    ) -> Verdict<'_> {
        let flags = notations
            .map(flag)
            .map(|(name, value)| format!("{name} {value}"));
        let allowed = (0..2).filter(|at| given.is_none_or(|it| it == notations[*at]));
        let allowed = allowed.filter(|at| self.readings[*at].rewritten.is_some());
        let Some(best) = allowed.min_by_key(|at| self.readings[*at].misfit_count()) else {
            return Verdict::Neither;
        };
        let reading = &self.readings[best];
        let Some((first, standard)) = &reading.rewritten else {
            return Verdict::Neither;
        };
        if let Some((_, misfit)) = &reading.misfits {
            return Verdict::Misfit(first, misfit);
        }
        if given.is_some() {
            return Verdict::Chosen(notations[best], reading);
        }
        if let Some((example, [one, other])) = &self.ambiguous
            && self.readings[1 - best].misfits.is_none()
        {
            return Verdict::Open(format!(
                "{example} may be {} or {}. Decide with {} or {}",
                shown(one),
                shown(other),
                flags[0],
                flags[1]
            ));
        }
        // Telephone numbers, addresses and lists have groups of three digits too.
        if !is_typed && !reading.has_fraction && notations == RIVALS[0] {
            return Verdict::Open(format!(
                "{first} may be a code or a list. {} reads it as {standard}",
                flags[best]
            ));
        }
        Verdict::Chosen(notations[best], reading)
    }
}

fn shown(standard: &str) -> &str {
    standard.trim_end_matches("T00:00:00")
}

/// Tells the readers the notations of the columns, and makes the profile describe the values that
/// they will then read. Returns notes. A column whose field has another type is left as it is.
pub(crate) fn choose(
    files: &mut Files,
    profile: &mut Profile,
    existing: Option<&CollectionSchema>,
    options: &Options,
) -> anyhow::Result<Vec<String>> {
    let given = given(options)?;
    let has_sheets = files.groups.iter().any(|it| is_sheet(&it.name));
    // The copy of a sheet with decimal commas writes none of its numbers like `1.234`.
    let points_are_texts =
        !has_sheets || (files.groups.len() == 1 && decimal_comma_in(profile).is_some());
    if given[0].is_none() && points_are_texts {
        check_points(profile, options)?;
    }
    let mut notes = Vec::new();
    for column in &mut profile.columns {
        let name = column.name.clone();
        let mut constants = files.groups.iter().flat_map(|it| &it.constants);
        if constants.any(|it| it.0 == name) {
            continue;
        }
        let has = |kind| column.example(kind).is_some();
        let has_thousands = has(Kind::DoubleOrThousands) && given[0] == Some(DecimalComma);
        if !has(Kind::Formatted) && !has_thousands {
            continue;
        }
        // The numbers of a workbook have a point in every country, so they say nothing about its texts.
        let has_points = has(Kind::Double) || (has(Kind::DoubleOrThousands) && !points_are_texts);
        if has_sheets && has_points && given[0] != Some(DecimalPoint) {
            continue;
        }
        let known = match files.csv.key_types.get(&name) {
            Some(key_type) => Some(key_type.data_type().clone()),
            None => known_type(column, existing, options)?,
        };
        let readings = std::mem::take(&mut column.readings);
        for ((rivals, notations), given) in readings.0.iter().zip(RIVALS).zip(given) {
            if known.as_ref().is_some_and(|it| !notations[0].suits(it)) {
                continue;
            }
            match rivals.judge(notations, given, known.is_some()) {
                Verdict::Open(why) if known.is_some() => bail!("column {name:?}: {why}"),
                Verdict::Open(why) => column.why_text = Some(why),
                Verdict::Misfit(usual, misfit) if known.is_some() => bail!(
                    "column {name:?}: {misfit} is not written like {usual}. Correct it, or give it to --null if it stands for no value"
                ),
                Verdict::Misfit(..) | Verdict::Neither => {}
                Verdict::Chosen(notation, reading) => {
                    notes.extend(reading.rewritten.iter().map(|(example, standard)| {
                        let read = format!(
                            "In column {name:?}, {example} is read as {}.",
                            shown(standard)
                        );
                        let keep = option("--type", &format!("{name}=varchar"));
                        match known {
                            Some(_) => read,
                            None => format!("{read} {keep} keeps the text."),
                        }
                    }));
                    rewrite_kinds(column, notation, reading);
                    files.csv.notations.insert(name.clone(), notation);
                }
            }
        }
    }
    Ok(notes)
}

/// The type that a column gets whatever its values are.
fn known_type(
    column: &Column,
    existing: Option<&CollectionSchema>,
    options: &Options,
) -> anyhow::Result<Option<DataType>> {
    let name = &column.name;
    if let Some(schema) = existing {
        let field = field_for(name, schema, options).and_then(|it| schema.field(it));
        // A dynamic key from a CSV file is text, unless the stored rows give it another type.
        return Ok(Some(
            field.map_or(DataType::VarChar, |it| it.data_type.clone()),
        ));
    }
    if let Some(declared) = options.types.get(name) {
        return types::parse(declared).map(Some);
    }
    let is_text =
        column.keys.is_some() || options.text.contains(name) || options.embed.contains(name);
    Ok(is_text.then_some(DataType::VarChar))
}

fn rewrite_kinds(column: &mut Column, notation: Notation, reading: &Reading) {
    let kind = match notation {
        DayFirst | MonthFirst => Kind::LocalTime,
        DecimalComma | DecimalPoint if reading.has_fraction => Kind::Double,
        DecimalComma | DecimalPoint => Kind::Integer,
    };
    for old in [Kind::Formatted, Kind::DoubleOrThousands] {
        if let Some((count, example)) = column.kinds.remove(&old) {
            column.kinds.entry(kind).or_insert((0, example)).0 += count;
        }
    }
}

/// Whether a text ends like `9,50`, where the comma can't separate thousands.
pub(crate) fn has_decimal_comma(text: &str) -> bool {
    text.rsplit_once(',')
        .is_some_and(|(_, end)| end.len() != 3 && end.parse::<u64>().is_ok())
}

fn decimal_comma_in(profile: &Profile) -> Option<&Example> {
    let columns = profile.columns.iter();
    let mut formatted = columns.filter_map(|it| it.example(Kind::Formatted));
    formatted.find(|it| has_decimal_comma(&it.text))
}

/// Refuses `12.000` in files that also have decimal commas.
fn check_points(profile: &Profile, options: &Options) -> anyhow::Result<()> {
    let Some(comma) = decimal_comma_in(profile) else {
        return Ok(());
    };
    for column in &profile.columns {
        if let Some(point) = column.example(Kind::DoubleOrThousands)
            && column.has_only(&[Kind::Integer, Kind::DoubleOrThousands])
            && !options.types.contains_key(&column.name)
        {
            bail!(
                "{}, column {:?}: the point in {} may separate thousands, because {comma} has a decimal comma. Decide with --decimal comma or --decimal point",
                point.place,
                column.name,
                point.text
            );
        }
    }
    Ok(())
}
