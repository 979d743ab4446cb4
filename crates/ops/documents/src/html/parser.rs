//! Parses HTML as a browser does, within limits of time and memory.
//!
//! html5gum finds the tags, and html5ever builds the tree from them. In between, this module drops the
//! attributes that no rule reads and the tags that are nested too deeply. With either, html5ever by
//! itself takes quadratic time.

use std::{cell::Cell, convert::Infallible};

use anyhow::ensure;
use ego_tree::{NodeId, Tree};
use html5ever::{
    Attribute, LocalName, QualName, ns,
    tokenizer::{Tag, TagKind, Token, TokenSink, TokenSinkResult, states::RawKind},
    tree_builder::{Tracer, TreeBuilder, TreeBuilderOpts, TreeSink},
};
use html5gum::{
    Emitter, ForwardingEmitter, Span, State, Tokenizer,
    emitters::callback::{Callback, CallbackEmitter, CallbackEvent},
};

use super::{
    marks::ATTRIBUTES,
    tree::{Node, Sink},
};

/// Maximum number of tags, and of elements and texts.
const PARTS_MAX: usize = 1_000_000;
/// Elements that are nested more deeply give only their text.
const DEPTH_MAX: usize = 256;
/// The depth is measured again after this many tags.
const DEPTH_INTERVAL: usize = 32;
/// How much of an attribute's value is read.
const VALUE_BYTES_MAX: usize = 256;

pub(super) fn parse(text: &str) -> anyhow::Result<Tree<Node>> {
    let builder = TreeBuilder::new(Sink::default(), TreeBuilderOpts::default());
    let is_too_large = Cell::new(false);
    let filter = Filter {
        builder: &builder,
        tag: None,
        keeps_value: false,
        next_state: None,
        tags: 0,
        is_too_deep: false,
        is_too_large: &is_too_large,
    };
    // The tokenizer yields nothing: it only calls the filter.
    Tokenizer::new_with_emitter(text, Switch(CallbackEmitter::new(filter))).for_each(drop);
    ensure!(
        !is_too_large.get(),
        "it has more than {PARTS_MAX} tags and pieces of text: divide it"
    );
    drop(builder.process_token(Token::EOFToken, 1));
    builder.end();
    Ok(builder.sink.finish())
}

/// Lets the tree builder switch the tokenizer's state, as in a script.
struct Switch<'b>(CallbackEmitter<Filter<'b>>);

impl ForwardingEmitter for Switch<'_> {
    type Token = Infallible;

    fn inner(&mut self) -> &mut impl Emitter<Token = Infallible> {
        &mut self.0
    }

    fn emit_current_tag(&mut self) -> Option<State> {
        let state = self.0.emit_current_tag();
        self.0.callback_mut().next_state.take().or(state)
    }
}

/// Hands the tokenizer's events to the tree builder.
struct Filter<'b> {
    builder: &'b TreeBuilder<NodeId, Sink>,
    /// The start tag that is being read.
    tag: Option<Tag>,
    /// Whether the attribute that is being read is the last one of `tag`.
    keeps_value: bool,
    next_state: Option<State>,
    tags: usize,
    is_too_deep: bool,
    is_too_large: &'b Cell<bool>,
}

impl Callback<Infallible, ()> for Filter<'_> {
    fn handle_event(&mut self, event: CallbackEvent<'_>, _: Span<()>) -> Option<Infallible> {
        if self.tags.max(self.builder.sink.nodes()) > PARTS_MAX {
            self.is_too_large.set(true);
            return None;
        }
        match event {
            CallbackEvent::OpenStartTag { name } => {
                self.tag = Some(tag(TagKind::StartTag, local_name(name)));
            }
            CallbackEvent::AttributeName { name } => self.begin_attribute(name),
            CallbackEvent::AttributeValue { value } if self.keeps_value => {
                let value = &value[..value.len().min(VALUE_BYTES_MAX)];
                let attribute = self.tag.as_mut()?.attrs.last_mut()?;
                attribute.value = (*String::from_utf8_lossy(value)).into();
            }
            CallbackEvent::CloseStartTag { self_closing } => {
                let mut start = self.tag.take()?;
                start.self_closing = self_closing;
                self.start(start);
            }
            CallbackEvent::EndTag { name } => self.send_tag(tag(TagKind::EndTag, local_name(name))),
            CallbackEvent::String { value } => self.send_text(&String::from_utf8_lossy(value)),
            _ => {}
        }
        None
    }
}

impl Filter<'_> {
    fn begin_attribute(&mut self, name: &[u8]) {
        self.keeps_value = false;
        if let Some(tag) = &mut self.tag
            && let Some(name) = ATTRIBUTES.iter().find(|it| it.as_bytes() == name)
            && !tag.attrs.iter().any(|it| &*it.name.local == *name)
        {
            tag.attrs.push(Attribute {
                name: QualName::new(None, ns!(), LocalName::from(*name)),
                value: <_>::default(),
            });
            self.keeps_value = true;
        }
    }

    fn start(&mut self, start: Tag) {
        let is_in_html = !self
            .builder
            .adjusted_current_node_present_but_not_in_html_namespace();
        // Nothing nests in these, and their content must not become text.
        let is_raw = is_in_html && matches!(&*start.name, "script" | "style");
        if self.is_too_deep && !is_raw {
            self.count_tag();
            return self.send_text(" ");
        }
        // XHTML closes any element in its start tag. A browser that takes it for HTML would put the
        // rest of the page into a `<title/>`.
        let is_foreign = !is_in_html || matches!(&*start.name, "svg" | "math");
        let needs_end = start.self_closing && !is_foreign && &*start.name != "br";
        let end = needs_end.then(|| tag(TagKind::EndTag, start.name.clone()));
        self.send_tag(start);
        if let Some(end) = end {
            self.send_tag(end);
        }
    }

    fn send_tag(&mut self, tag: Tag) {
        self.next_state = match self.builder.process_token(Token::TagToken(tag), 1) {
            TokenSinkResult::Plaintext => Some(State::PlainText),
            TokenSinkResult::RawData(RawKind::Rcdata) => Some(State::RcData),
            TokenSinkResult::RawData(RawKind::Rawtext) => Some(State::RawText),
            TokenSinkResult::RawData(_) => Some(State::ScriptData),
            _ => None,
        };
        self.count_tag();
    }

    fn send_text(&self, text: &str) {
        let text = Token::CharacterTokens(text.into());
        drop(self.builder.process_token(text, 1));
    }

    fn count_tag(&mut self) {
        self.tags += 1;
        if self.tags.is_multiple_of(DEPTH_INTERVAL) {
            let open = OpenElements::default();
            self.builder.trace_handles(&open);
            self.is_too_deep = open.0.get() > DEPTH_MAX;
        }
    }
}

/// Counts the elements that the tree builder still works on.
#[derive(Default)]
struct OpenElements(Cell<usize>);

impl Tracer for OpenElements {
    type Handle = NodeId;

    fn trace_handle(&self, _: &NodeId) {
        self.0.update(|count| count + 1);
    }
}

fn tag(kind: TagKind, name: LocalName) -> Tag {
    Tag {
        kind,
        name,
        self_closing: false,
        attrs: Vec::new(),
        had_duplicate_attributes: false,
    }
}

fn local_name(name: &[u8]) -> LocalName {
    LocalName::from(&*String::from_utf8_lossy(name))
}
