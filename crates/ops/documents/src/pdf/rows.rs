//! Puts the lines of a page in the order of reading, with the cells of a table's row together.
//!
//! `pdftotext` reads column after column. That is right for columns of prose, and wrong for a table.

use super::lines::{Area, LONG_LINE_BYTES, Line, Page};

/// A page with more lines is a drawing rather than a table, and comparing them all would take long.
const LINES_MAX: usize = 1_000;
/// A row that has this many lines is not continued.
const ROW_LINES_MAX: usize = 100;
/// Blocks that begin less far apart, in points, are in one column.
const INDENTATION_MAX: f32 = 60.0;

/// Lines that stand side by side, or a single one.
pub(super) struct Row<'p> {
    /// From the left, each with its lines from the top.
    pub(super) cells: Vec<Vec<&'p Line>>,
}

impl<'p> Row<'p> {
    pub(super) fn lines(&self) -> impl Iterator<Item = &'p Line> {
        self.cells.iter().flatten().copied()
    }

    fn single(line: &'p Line) -> Self {
        Self {
            cells: vec![vec![line]],
        }
    }

    fn of(mut lines: Vec<&'p Line>) -> Self {
        lines.sort_by(|one, other| one.area.left.total_cmp(&other.area.left));
        let mut cells: Vec<Vec<&Line>> = Vec::new();
        let mut right = f32::MIN;
        for line in lines {
            match cells.last_mut() {
                Some(cell) if line.area.left < right => cell.push(line),
                _ => cells.push(vec![line]),
            }
            right = right.max(line.area.right);
        }
        for cell in &mut cells {
            // Parts of one line may differ a little in height.
            let place = |it: &Line| (it.area.bottom / 4.0).round();
            cell.sort_by(|one, other| place(one).total_cmp(&place(other)));
        }
        Self { cells }
    }

    /// Whether this row is the first line of a cell that is higher than its neighbours below.
    fn is_top_of_cell_in(&self, below: &[&Line]) -> bool {
        let [cell] = &self.cells[..] else {
            return false;
        };
        let area = Area::around(cell.iter().copied());
        let is_next =
            |it: &&Line| it.area.shares_columns(area) && it.area.top - area.bottom < 0.4 * it.size;
        below.iter().any(|it| it.area.right < area.left) && below.iter().any(is_next)
    }

    /// Whether the lines below this row are further lines of its cells.
    fn is_continued_by(&self, below: &[&Line], prose: &[usize]) -> bool {
        let cell_above = |line: &Line| {
            let is_above = |it: &&Line| it.area.shares_columns(line.area);
            let mut cells = self.cells.iter().enumerate();
            let (column, cell) = cells.find(|(_, cell)| cell.iter().any(is_above))?;
            let is_alone = !cells.any(|(_, cell)| cell.iter().any(is_above));
            let last = *cell.last()?;
            let is_close = line.area.top - last.area.bottom < 0.7 * line.size;
            (is_alone && is_close).then_some((column, last))
        };
        let above: Option<Vec<_>> = below.iter().map(|it| cell_above(it)).collect();
        let Some(above) = above.filter(|_| self.cells.len() > 1) else {
            return false;
        };
        let same_block = |(line, (_, last)): &(&&Line, &(usize, &Line))| line.block == last.block;
        let mut continued = below.iter().zip(&above).filter(same_block);
        above.iter().all(|(column, _)| *column > 0)
            || continued.any(|(line, _)| below.len() == 1 || prose.contains(&line.block))
    }
}

/// Where the second and each further column of prose begins, from the left.
pub(super) fn gutters(page: &Page) -> Vec<f32> {
    let areas = Vec::from_iter(prose_blocks(page).take(LINES_MAX).map(Area::around));
    let follows_column = |area: &&Area| {
        areas.iter().any(|left| {
            let is_as_wide = left.width().min(area.width()) > 0.7 * left.width().max(area.width());
            left.left < area.left && left.is_beside(**area) && is_as_wide
        })
    };
    let mut gutters = Vec::from_iter(areas.iter().filter(follows_column).map(|it| it.left - 1.0));
    gutters.sort_by(f32::total_cmp);
    gutters.dedup_by(|indented, first| *indented - *first < INDENTATION_MAX);
    gutters
}

/// Each line as a row, in the order of `pdftotext`.
pub(super) fn as_given(page: &Page) -> Vec<Row<'_>> {
    page.lines.iter().map(Row::single).collect()
}

/// The rows of each column from the top, and then what is written sideways. A line across the columns
/// comes after all that is above it.
pub(super) fn in_order<'p>(page: &'p Page, gutters: &[f32]) -> Vec<Row<'p>> {
    if page.lines.len() > LINES_MAX {
        return as_given(page);
    }
    let column_at = |place: f32| gutters.partition_point(|it| *it <= place);
    // Some lines of a column reach a little into the gutter.
    let is_across =
        |it: &&Line| column_at(it.area.left + it.size) < column_at(it.area.right - it.size);
    let prose = Vec::from_iter(prose_blocks(page).map(|it| it[0].block));
    let bands = bands(&page.lines);
    let mut rows = Vec::new();
    for zone in
        bands.chunk_by(|one, other| one.iter().any(is_across) == other.iter().any(is_across))
    {
        let is_divided = !zone[0].iter().any(is_across);
        let column_of = |it: &Line| {
            if is_divided {
                column_at(it.area.left + it.size)
            } else {
                0
            }
        };
        for column in 0..=gutters.len() {
            let lines = zone.iter().flatten().filter(|it| column_of(it) == column);
            rows.extend(from_the_top(lines.copied(), &prose));
        }
    }
    rows.extend(
        page.lines
            .iter()
            .filter(|it| it.is_turned())
            .map(Row::single),
    );
    rows
}

fn from_the_top<'p>(lines: impl Iterator<Item = &'p Line>, prose: &[usize]) -> Vec<Row<'p>> {
    let mut rows: Vec<Row<'_>> = Vec::new();
    let mut bands = bands(lines).into_iter().peekable();
    while let Some(mut band) = bands.next() {
        let area = Area::around(band.iter().copied());
        let below = bands.peek().map(|it| Area::around(it.iter().copied()));
        let is_continued = |row: &mut Row<'_>| {
            let gap = area.top - Area::around(row.lines()).bottom;
            let is_nearer_below =
                below.is_some_and(|it| it.top - area.bottom < gap - 0.1 * band[0].size);
            !is_nearer_below
                && row.lines().count() < ROW_LINES_MAX
                && row.is_continued_by(&band, prose)
        };
        if let Some(above) = rows.pop_if(is_continued) {
            band.extend(above.lines());
        } else if band.len() > 1 {
            while let Some(above) = rows.pop_if(|it| it.is_top_of_cell_in(&band)) {
                band.extend(above.lines());
            }
        }
        rows.push(Row::of(band));
    }
    rows
}

/// The groups of upright lines that stand side by side, from the top.
pub(super) fn bands<'p>(lines: impl IntoIterator<Item = &'p Line>) -> Vec<Vec<&'p Line>> {
    let mut lines = Vec::from_iter(lines.into_iter().filter(|it| !it.is_turned()));
    lines.sort_by(|one, other| one.area.top.total_cmp(&other.area.top));
    let mut bands: Vec<Vec<&Line>> = Vec::new();
    for line in lines {
        let is_beside = |it: &&Line| it.area.is_beside(line.area);
        match bands.last_mut() {
            Some(band) if band.iter().rev().take(100).any(is_beside) => band.push(line),
            _ => bands.push(vec![line]),
        }
    }
    bands
}

/// The blocks whose lines are long, and wrapped at one width.
fn prose_blocks(page: &Page) -> impl Iterator<Item = &[Line]> {
    let blocks = page.lines.chunk_by(|one, other| one.block == other.block);
    blocks.filter(|block| {
        let width = Area::around(*block).width();
        let is_full =
            |it: &&Line| it.text.len() >= LONG_LINE_BYTES && it.area.width() > 0.85 * width;
        let wrapped = &block[..block.len() - 1];
        wrapped.len() >= 2 && 5 * wrapped.iter().filter(is_full).count() >= 4 * wrapped.len()
    })
}
