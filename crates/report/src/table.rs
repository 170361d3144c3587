//! Aligned tables for a terminal.

use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

/// The space between columns.
const GAP: usize = 2;

/// Formats rows under a header. The widest columns are cut until no line exceeds `width_max`, and cells beyond the
/// header are left out.
pub fn table(
    header: &[&str],
    rows: impl IntoIterator<Item = Vec<String>>,
    width_max: usize,
) -> String {
    let shown = |cell: String| {
        if cell.is_empty() {
            "-".to_owned()
        } else {
            cell.replace(char::is_control, "?")
        }
    };

    let header: Vec<String> = header.iter().map(|&title| title.to_owned()).collect();
    let mut widths = vec![0; header.len()];
    let rows = [header].into_iter().chain(rows);
    let rows: Vec<Vec<String>> = rows
        .map(|row| row.into_iter().map(shown).collect())
        .collect();

    for row in &rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = cell.width().max(*width);
        }
    }

    // Each character of excess is taken from the column that is then the widest.
    let total = widths
        .iter()
        .map(|width| width + GAP)
        .sum::<usize>()
        .saturating_sub(GAP);
    for _ in width_max..total {
        if let Some(widest) = widths.iter_mut().max() {
            *widest = widest.saturating_sub(1);
        }
    }

    let line = |row: &Vec<String>| {
        let cells: String = row
            .iter()
            .zip(&widths)
            .map(|(cell, width)| fit(cell, *width))
            .collect();
        format!("{}\n", cells.trim_end())
    };
    rows.iter().map(line).collect()
}

/// Cuts or pads a cell, and appends the gap. The middle is cut, because addresses differ at their ends.
fn fit(cell: &str, width: usize) -> String {
    let take = |characters: &mut dyn Iterator<Item = char>, room: usize| {
        let mut used = 0;
        Vec::from_iter(characters.take_while(|character| {
            used += character.width().unwrap_or(0);
            used <= room
        }))
    };

    let cell = if cell.width() > width {
        let start = take(&mut cell.chars(), width / 2);
        let mut end = take(&mut cell.chars().rev(), width.saturating_sub(1) / 2);
        end.reverse();
        start.into_iter().chain(['…']).chain(end).collect()
    } else {
        cell.to_owned()
    };
    format!(
        "{cell}{}",
        " ".repeat((width + GAP).saturating_sub(cell.width()))
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_widest_column_is_cut_by_its_width_on_the_screen() {
        let rows = [["東京東京東京", "1", "x"], ["a\x1bb", "", "x"]]
            .map(|row| row.map(str::to_owned).into());
        assert_eq!(
            table(&["NAME", "N"], rows, 9),
            "NAME    N\n東…京   1\na?b     -\n"
        );
    }
}
