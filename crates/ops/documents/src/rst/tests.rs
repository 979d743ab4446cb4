//! What is read of reStructuredText.

use crate::{Format, testing};

#[track_caller]
fn check(text: &str, expect: &[&str]) {
    testing::check(Format::Rst, text, expect);
}

#[test]
fn headings_get_their_levels_in_the_order_of_their_styles() {
    check(
        ":orphan:\n\n.. _top:\n\n====\nBook\n====\n\nOne\n===\n\nA\n---\nText\n\n----\n\nTwo\n===\nMore",
        &["[Book > One > A] Text", "[Book > Two] More"],
    );
}

#[test]
fn inline_markup_is_removed() {
    check(
        "*a* **b** ``*c*`` :py:func:`~os.d` :ref:`e <f>` `g <https://h>`__ i_ |j| 2\\ :sup:`8` [1]_\n\n.. |j| replace:: *k*",
        &["a b *c* os.d e g i k 2^8 [1]"],
    );
    check(
        "2 * 3, snake_case, *args and \\*x\\*",
        &["2 * 3, snake_case, *args and *x*"],
    );
}

#[test]
fn code_keeps_its_lines() {
    check(
        "Run::\n\n  if *a*:\n      b\n\nThen",
        &["Run:\n\nif *a*:\n    b\n\nThen"],
    );
    check(
        ".. code-block:: sh\n   :caption: Build\n\n   make\n",
        &["Build\n\nmake"],
    );
    check(
        "- Run::\n\n    make *a*\n- Stop",
        &["Run:\n\nmake *a*\n\nStop"],
    );
}

#[test]
fn directives_give_their_text() {
    check(".. note:: One\n   two\n\n   Three", &["One two\n\nThree"]);
    check(
        ".. function:: f(*args)\n   :noindex:\n\n   :param x: Size",
        &["f(*args)\nparam x: Size"],
    );
    check(
        ".. [1] A note\n.. A comment\n   goes on\n.. toctree::\n\n   a\n.. include:: b.rst",
        &["[1] A note"],
    );
}

#[test]
fn a_bar_in_a_cell_is_text() {
    check(
        "+---------+---+\n| ``a|b`` | c |\n+---------+---+",
        &["a|b | c"],
    );
}

#[test]
fn each_kind_of_table_gives_rows() {
    for table in [
        "+---+---+\n| a | b |\n+===+===+\n| 1 | 2 |\n|   | 3 |\n+---+---+",
        "== ==\na  b\n== ==\n1  2\n   3\n== ==",
        ".. list-table::\n   :header-rows: 1\n\n   * - a\n     - b\n   * - 1\n     - 2\n       3",
        ".. csv-table::\n   :header: a, b\n\n   1, \"2\n   3\"",
    ] {
        check(&format!("{table}\n\nText"), &["a | b\n1 | 2 3\n\nText"]);
    }
}
