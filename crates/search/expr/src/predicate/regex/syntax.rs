//! Translates the syntax of RE2 to that of the `regex` crate.
//!
//! The two syntaxes look alike. But in RE2, `\d`, `\s`, `\w` and `\b` are ASCII-only, a brace that
//! begins no repetition is a literal, and so are `[`, `&&` and `--` in a class. RE2 also has octal
//! escapes and `\Q…\E`, and refuses possessive repetitions such as `a*+`.

use std::fmt::Write as _;

use crate::error::excerpt;

/// Maximum count of a repetition, and maximum product of nested counts, as in RE2.
const COUNT_MAX: usize = 1_000;
/// Maximum number of characters and classes, with counted repetitions expanded. At worst, matching
/// takes this many steps per input character.
const LENGTH_MAX: usize = 16 << 10;
/// Maximum nesting depth of groups.
const NESTING_MAX: usize = 50;
/// The least cost of a class or a dot. Costs follow the time to compile; a byte of text costs 1.
const CLASS_COST: usize = 4;
/// The cost of a class such as `\pL`, which has hundreds of ranges.
const UNICODE_CLASS_COST: usize = 250;
/// The cost of case-folding a class that spans all characters, each of which is looked up.
const FOLDING_COST: usize = 2_500;
const NAMED_CLASSES: [&str; 14] = [
    "alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct",
    "space", "upper", "word", "xdigit",
];

/// An expression in the syntax of the `regex` crate.
pub(super) struct Translation {
    pub(super) text: String,
    /// An estimate of the work to compile the expression.
    pub(super) cost: usize,
}

/// Translates an RE2 pattern for the `regex` crate, without capturing groups. A dot matches line
/// breaks too, as in Milvus. Errors use RE2's messages.
pub(super) fn translate(pattern: &str) -> Result<Translation, String> {
    let mut translator = Translator {
        rest: pattern,
        out: "(?s)".to_owned(),
        outer: Vec::new(),
        size: Size::default(),
        last: Last::Nothing,
        ignores_case: false,
        folding_cost: 0,
    };
    while !translator.rest.is_empty() {
        translator.step()?;
    }
    if !translator.outer.is_empty() {
        return Err(wrong("missing closing )", pattern));
    }
    if translator.size.length > LENGTH_MAX {
        return Err(format!(
            "with its counts written out it has more than {LENGTH_MAX} characters; use lower counts, or `*` and `+`"
        ));
    }
    Ok(Translation {
        text: translator.out,
        cost: translator.size.cost.max(pattern.len()) + translator.folding_cost,
    })
}

fn wrong(problem: &str, place: &str) -> String {
    format!("{problem}: {}", excerpt(place))
}

/// How large a part of an expression is.
#[derive(Clone, Copy, Default)]
struct Size {
    /// Number of characters and classes, with counted repetitions expanded.
    length: usize,
    /// The highest product of nested repetition counts.
    count: usize,
    /// The estimated work to compile this part, with counted repetitions expanded.
    cost: usize,
}

impl Size {
    const ONE: Self = Self {
        length: 1,
        count: 1,
        cost: 1,
    };

    /// Returns the size of the character class that is written as `text`.
    fn of_class(text: &str) -> Self {
        let of_unicode = text.matches("\\p").count() + text.matches("\\P").count();
        Self {
            cost: text
                .len()
                .max(CLASS_COST)
                .max(of_unicode * UNICODE_CLASS_COST),
            ..Self::ONE
        }
    }
}

/// The item that was read last, to which a following repetition operator would apply.
#[derive(Clone, Copy)]
enum Last {
    Nothing,
    Atom(Size),
    Repetition,
}

struct Translator<'p> {
    rest: &'p str,
    out: String,
    /// The sizes of the groups around the current one, so far.
    outer: Vec<Size>,
    /// The size of the current group, so far.
    size: Size,
    last: Last,
    /// Whether the flag `i` was set anywhere so far.
    ignores_case: bool,
    /// The cost of case-folding classes. Repetition counts do not multiply it.
    folding_cost: usize,
}

impl Translator<'_> {
    fn step(&mut self) -> Result<(), String> {
        let start = self.rest;
        if let Some((operator, count)) = self.repetition()? {
            return self.repeat(&operator, count, start);
        }
        if self.eat("\\Q") {
            let (quoted, rest) = self.rest.split_once("\\E").unwrap_or((self.rest, ""));
            self.rest = rest;
            for c in quoted.chars() {
                self.literal(c);
                self.atom(Size::ONE);
            }
            return Ok(());
        }
        if self.assertion() {
            self.atom(Size::ONE);
            return Ok(());
        }
        if self.eat("(") {
            return self.open(start);
        }
        if self.eat("|") {
            self.out.push('|');
            self.size.cost += 1;
            self.last = Last::Nothing;
            return Ok(());
        }
        let mut size = Size::ONE;
        if self.eat(")") {
            let outer = self.outer.pop();
            let outer = outer.ok_or_else(|| wrong("unexpected )", start))?;
            size = std::mem::replace(&mut self.size, outer);
            self.out.push(')');
        } else if self.eat("[") {
            self.class(start)?;
            let text = &start[..start.len() - self.rest.len()];
            if ["\\D", "\\S", "\\W", "[:^"]
                .iter()
                .any(|it| text.contains(it))
            {
                self.count_folding(FOLDING_COST);
            }
            size = Size::of_class(text);
        } else if self.escaped_class()? {
            size = Size::of_class(&start[..start.len() - self.rest.len()]);
        } else if self.eat(".") {
            self.out.push('.');
            size.cost = CLASS_COST;
        } else {
            let c = self.character()?;
            self.literal(c);
        }
        self.atom(size);
        Ok(())
    }

    fn count_folding(&mut self, cost: usize) {
        if self.ignores_case {
            self.folding_cost += cost;
        }
    }

    fn eat(&mut self, prefix: &str) -> bool {
        let rest = self.rest.strip_prefix(prefix);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn take_char(&mut self) -> Option<char> {
        let c = self.rest.chars().next()?;
        self.rest = &self.rest[c.len_utf8()..];
        Some(c)
    }

    fn atom(&mut self, size: Size) {
        let size = Size {
            length: size.length.max(1),
            count: size.count.max(1),
            cost: size.cost.max(1),
        };
        self.size.length += size.length;
        self.size.cost += size.cost;
        self.size.count = self.size.count.max(size.count);
        self.last = Last::Atom(size);
    }

    fn literal(&mut self, c: char) {
        if c.is_alphanumeric() {
            self.out.push(c);
        } else {
            write!(self.out, "\\x{{{:x}}}", u32::from(c)).expect("a String takes all text");
        }
    }

    /// Consumes a repetition operator. Returns its text, and the number of copies of the operand
    /// that it expands to.
    fn repetition(&mut self) -> Result<Option<(String, usize)>, String> {
        if let Some(operator) = ["*", "+", "?"].into_iter().find(|it| self.eat(it)) {
            return Ok(Some((operator.to_owned(), 1)));
        }
        let Some(inside) = self.rest.strip_prefix('{') else {
            return Ok(None);
        };
        let end = inside.find(|c: char| !c.is_ascii_digit() && c != ',');
        let (counts, after) = inside.split_at(end.unwrap_or(inside.len()));
        let (min, max) = match counts.split_once(',') {
            None => (count(counts), count(counts)),
            Some((min, "")) => (count(min), count(min)),
            Some((min, max)) => (count(min), count(max)),
        };
        let (Some(min), Some(max), Some(after)) = (min, max, after.strip_prefix('}')) else {
            return Ok(None);
        };
        let operator = format!("{{{counts}}}");
        if min > max || max > COUNT_MAX {
            let problem = wrong("invalid repeat count", &operator);
            return Err(format!("{problem}; counts ascend, up to {COUNT_MAX}"));
        }
        self.rest = after;
        Ok(Some((operator, max.max(1))))
    }

    fn repeat(&mut self, operator: &str, count: usize, start: &str) -> Result<(), String> {
        // Ignore a lazy modifier, which does not change whether there is a match.
        self.eat("?");
        let size = match self.last {
            Last::Atom(size) => size,
            Last::Nothing => return Err(wrong("missing argument to repetition operator", start)),
            Last::Repetition => return Err(wrong("invalid nested repetition operator", start)),
        };
        if size.count * count > COUNT_MAX {
            let problem = wrong("invalid repeat count", operator);
            return Err(format!(
                "{problem}; the product of counts inside each other is at most {COUNT_MAX}"
            ));
        }
        self.size.length += size.length * (count - 1);
        self.size.cost += size.cost * (count - 1);
        self.size.count = self.size.count.max(size.count * count);
        self.out.push_str(operator);
        self.last = Last::Repetition;
        Ok(())
    }

    /// Consumes a zero-width assertion, such as `\b`. Returns whether there was one.
    fn assertion(&mut self) -> bool {
        let assertions = [
            ("^", "^"),
            ("$", "$"),
            ("\\A", "\\A"),
            ("\\z", "\\z"),
            ("\\b", "(?-u:\\b)"),
            ("\\B", "(?-u:\\B)"),
        ];
        let found = assertions.into_iter().find(|(it, _)| self.eat(it));
        self.out.extend(found.map(|(_, translated)| translated));
        found.is_some()
    }

    /// Translates what follows `(`: a new group, or flags for the rest of the current group.
    fn open(&mut self, start: &str) -> Result<(), String> {
        self.last = Last::Nothing;
        let mut flags = String::new();
        if ["?=", "?!", "?<=", "?<!"].iter().any(|it| self.eat(it)) {
            let problem = wrong("invalid or unsupported Perl syntax", start);
            return Err(format!(
                "{problem}; instead of looking ahead or behind, combine `=~` and `!~` by `and`"
            ));
        } else if self.eat("?P<") || self.eat("?<") {
            let is_name = |name: &str| {
                !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_')
            };
            let named = self.rest.split_once('>').filter(|(name, _)| is_name(name));
            (_, self.rest) = named.ok_or_else(|| wrong("invalid named capture", start))?;
        } else if self.eat("?") {
            let invalid = || wrong("invalid or unsupported Perl syntax", start);
            let end = self.rest.find([':', ')']).ok_or_else(invalid)?;
            flags = normal_flags(&self.rest[..end]).ok_or_else(invalid)?;
            self.ignores_case |= flags.starts_with('i');
            self.rest = &self.rest[end..];
            if self.take_char() == Some(')') {
                if !flags.is_empty() {
                    self.out.push_str(&format!("(?{flags})"));
                }
                return Ok(());
            }
        }
        if self.outer.len() == NESTING_MAX {
            return Err(format!("it has more than {NESTING_MAX} levels of groups"));
        }
        self.outer.push(std::mem::take(&mut self.size));
        self.out.push_str(&format!("(?{flags}:"));
        Ok(())
    }

    /// Translates a character class, after its `[`.
    fn class(&mut self, start: &str) -> Result<(), String> {
        let opening = if self.eat("^") { "[^" } else { "[" };
        self.out.push_str(opening);
        // The first character may be a `]`.
        loop {
            if self.rest.is_empty() {
                return Err(wrong("missing closing ]", start));
            }
            if !self.named_class()? && !self.escaped_class()? {
                self.range()?;
            }
            if self.eat("]") {
                self.out.push(']');
                return Ok(());
            }
        }
    }

    /// Translates one character or character range of a class.
    fn range(&mut self) -> Result<(), String> {
        let start = self.rest;
        let low = self.character()?;
        self.literal(low);
        if self.rest != "-" && !self.rest.starts_with("-]") && self.eat("-") {
            let high = self.character()?;
            if high < low {
                return Err(wrong("invalid character class range", start));
            }
            self.out.push('-');
            self.literal(high);
            let width = high as usize - low as usize;
            self.count_folding(FOLDING_COST * width / char::MAX as usize);
        }
        Ok(())
    }

    /// Consumes a class such as `[:alpha:]`.
    fn named_class(&mut self) -> Result<bool, String> {
        let inside = self.rest.strip_prefix("[:");
        let Some((name, rest)) = inside.and_then(|inside| inside.split_once(":]")) else {
            return Ok(false);
        };
        if !NAMED_CLASSES.contains(&name.strip_prefix('^').unwrap_or(name)) {
            return Err(wrong("invalid character class range", self.rest));
        }
        self.out.push_str(&format!("[:{name}:]"));
        self.rest = rest;
        Ok(true)
    }

    /// Consumes a class such as `\d` or `\p{Han}`.
    fn escaped_class(&mut self) -> Result<bool, String> {
        let start = self.rest;
        let classes = [
            ("\\d", "[0-9]"),
            ("\\D", "[^0-9]"),
            ("\\s", "[\\t\\n\\f\\r ]"),
            ("\\S", "[^\\t\\n\\f\\r ]"),
            ("\\w", "[0-9A-Za-z_]"),
            ("\\W", "[^0-9A-Za-z_]"),
        ];
        if let Some((_, class)) = classes.into_iter().find(|(it, _)| self.eat(it)) {
            self.out.push_str(class);
            return Ok(true);
        }
        let is_negated = self.eat("\\P");
        if !is_negated && !self.eat("\\p") {
            return Ok(false);
        }
        let parts = if self.eat("{") {
            self.rest.split_once('}')
        } else {
            self.rest.split_at_checked(1)
        };
        let invalid = || wrong("invalid character class range", start);
        let (name, rest) = parts.ok_or_else(invalid)?;
        let (name, is_negated) = match name.strip_prefix('^') {
            Some(name) => (name, !is_negated),
            None => (name, is_negated),
        };
        if name.is_empty() || !name.bytes().all(|b| b.is_ascii_alphabetic() || b == b'_') {
            return Err(invalid());
        }
        self.count_folding(FOLDING_COST);
        let escape = if is_negated { 'P' } else { 'p' };
        self.out.push_str(&format!("\\{escape}{{{name}}}"));
        self.rest = rest;
        Ok(true)
    }

    /// Consumes a character, which may be escaped.
    fn character(&mut self) -> Result<char, String> {
        let start = self.rest;
        let is_escaped = self.eat("\\");
        let c = self.take_char();
        let c = c.ok_or("trailing backslash at end of expression")?;
        if !is_escaped {
            return Ok(c);
        }
        let is_octal = |c: char| c.is_digit(8);
        let code = match c {
            'a' => Some(7),
            'f' => Some(12),
            'n' => Some(10),
            'r' => Some(13),
            't' => Some(9),
            'v' => Some(11),
            'x' => self.hexadecimal(),
            // One digit would be a backreference.
            '0'..='7' if c == '0' || self.rest.starts_with(is_octal) => {
                let digits = start[1..].chars().take(3).take_while(|c| is_octal(*c));
                let (digits, rest) = start[1..].split_at(digits.count());
                self.rest = rest;
                u32::from_str_radix(digits, 8).ok()
            }
            c if c.is_ascii() && !c.is_ascii_alphanumeric() => Some(c.into()),
            _ => None,
        };
        code.and_then(char::from_u32)
            .ok_or_else(|| wrong("invalid escape sequence", start))
    }

    /// What follows `\x`: two digits, or any number of them in braces.
    fn hexadecimal(&mut self) -> Option<u32> {
        let (digits, rest) = if self.eat("{") {
            self.rest.split_once('}')?
        } else {
            self.rest.split_at_checked(2)?
        };
        self.rest = rest;
        let code = u32::from_str_radix(digits, 16).ok();
        code.filter(|_| digits.bytes().all(|b| b.is_ascii_hexdigit()))
    }
}

/// Parses a repetition count. Returns `None` if it is invalid or has a leading zero.
fn count(digits: &str) -> Option<usize> {
    let is_number = !digits.is_empty() && !digits.contains(',');
    (is_number && (digits == "0" || !digits.starts_with('0')))
        .then(|| digits.parse().unwrap_or(usize::MAX))
}

/// Normalizes flags such as `im-s`, so that each occurs once. `None` if they are not valid in RE2.
fn normal_flags(flags: &str) -> Option<String> {
    const KNOWN: &str = "imsU";
    let (set, cleared) = match flags.split_once('-') {
        Some((_, "")) => return None,
        Some(both) => both,
        None => (flags, ""),
    };
    let mut all = set.chars().chain(cleared.chars());
    if !all.all(|flag| KNOWN.contains(flag)) {
        return None;
    }
    let is_set = |flag: &char| set.contains(*flag) && !cleared.contains(*flag);
    let mut normal: String = KNOWN.chars().filter(is_set).collect();
    if !cleared.is_empty() {
        normal.push('-');
        normal.extend(KNOWN.chars().filter(|flag| cleared.contains(*flag)));
    }
    Some(normal)
}
