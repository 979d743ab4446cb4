//! What is read of MDX.

use crate::{Format, testing};

#[track_caller]
fn check(text: &str, expect: &[&str]) {
    testing::check(Format::Mdx, text, expect);
}

#[test]
fn javascript_is_left_out() {
    check(
        "import { A,\n  B } from 'a';\nexport const c = {\n\n  d: '}',\n};\n\nOne{' '}two{/* it's a\ncomment */}three",
        &["One two three"],
    );
    check("import duties are high", &["import duties are high"]);
}

#[test]
fn components_give_their_labels_and_their_content() {
    let text = "<Tabs>\n  <Tab label=\"npm\" when={a > 1}>\n    ## Install\n    Run **it**:\n\n    ```sh\n    npm i <name>\n    ```\n  </Tab>\n</Tabs>";
    check(
        text,
        &["[Install] npm", "[Install] Run it:\n\nnpm i <name>"],
    );
    check(
        "<Card\n  title='Fast'\n  icon={<Icon a=\"b\" />}\n/>\nText",
        &["Fast\n\nText"],
    );
    check(
        "<List items={[{ href: 'a', title: 'One' }, { title: 'Two' }]} />",
        &["One. Two"],
    );
    check("<Note>Mind the **gap**</Note>", &["Mind the gap"]);
    check("one<Icon/>two 2<sup>8</sup>", &["one two 2^8"]);
}

#[test]
fn code_and_what_is_not_closed_stay() {
    check(
        "`<Tab a={b}>` and\n```js\nimport a from 'a'\n```",
        &["<Tab a={b}> and\n\nimport a from 'a'"],
    );
    check(
        "If a < b or c <d, use {\n\nThen stop.",
        &["If a < b or c <d, use {\n\nThen stop."],
    );
}
