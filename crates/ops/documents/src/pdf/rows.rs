//! Puts the lines of a page in the order of reading, with the cells of a table's row together.
//!
//! `pdftotext` reads column after column. That is right for columns of prose, and wrong for a table.

use super::lines::{Area, Line, Page};

/// A page with more lines is a drawing rather than a table, and comparing them all would take long.
const LINES_MAX: usize = 1_000;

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

/// Whether a page has blocks of prose side by side.
pub(super) fn has_columns(page: &Page) -> bool {
    let areas = Vec::from_iter(prose_blocks(page).take(LINES_MAX).map(Area::around));
    let are_columns = |one: Area, other: Area| {
        one.is_beside(other)
            && one.width().min(other.width()) > 0.7 * one.width().max(other.width())
    };
    areas
        .iter()
        .any(|one| areas.iter().any(|other| are_columns(*one, *other)))
}

/// Each line as a row, in the order of `pdftotext`.
pub(super) fn in_columns(page: &Page) -> Vec<Row<'_>> {
    page.lines.iter().map(Row::single).collect()
}

/// The rows from the top to the bottom, and then what is written sideways.
pub(super) fn from_the_top(page: &Page) -> Vec<Row<'_>> {
    if page.lines.len() > LINES_MAX {
        return in_columns(page);
    }
    let prose = Vec::from_iter(prose_blocks(page).map(|it| it[0].block));
    let mut rows: Vec<Row<'_>> = Vec::new();
    for mut band in bands(page) {
        // A cell that is higher than its neighbours may begin above them.
        let is_top_of_cell = |row: &mut Row<'_>| match row.cells[..] {
            [ref cell] if band.len() > 1 => {
                let is_same = |it: &&Line| it.block == cell[0].block;
                let first = band.iter().map(|it| it.area.left).fold(f32::MAX, f32::min);
                let below = band
                    .iter()
                    .filter(|it| it.area.shares_columns(cell[0].area));
                band.iter().any(is_same)
                    && cell[0].area.left > first + cell[0].size
                    && below.clone().all(is_same)
            }
            _ => false,
        };
        if let Some(above) =
            rows.pop_if(|it| it.is_continued_by(&band, &prose) || is_top_of_cell(it))
        {
            band.extend(above.lines());
        }
        rows.push(Row::of(band));
    }
    rows.extend(
        page.lines
            .iter()
            .filter(|it| it.is_turned())
            .map(Row::single),
    );
    rows
}

/// The groups of upright lines that stand side by side, from the top.
pub(super) fn bands(page: &Page) -> Vec<Vec<&Line>> {
    let mut lines = Vec::from_iter(page.lines.iter().filter(|it| !it.is_turned()));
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
        let is_full = |it: &&Line| it.text.len() >= 25 && it.area.width() > 0.85 * width;
        let wrapped = &block[..block.len() - 1];
        wrapped.len() >= 2 && 5 * wrapped.iter().filter(is_full).count() >= 4 * wrapped.len()
    })
}
