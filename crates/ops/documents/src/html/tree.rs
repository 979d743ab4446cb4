//! The tree of a page, which keeps of each element only its name and what its attributes mean.

use std::{
    borrow::Cow,
    cell::{Cell, Ref, RefCell},
};

use ego_tree::{NodeId, NodeMut, Tree};
use html5ever::{
    Attribute, QualName,
    tendril::StrTendril,
    tree_builder::{ElementFlags, NodeOrText, QuirksMode, TreeSink},
};

use super::{furniture::Content, marks::Mark};

pub(super) enum Node {
    /// The document, or a comment.
    Other,
    Text(StrTendril),
    Element(Element),
}

pub(super) struct Element {
    name: QualName,
    pub(super) mark: Mark,
    /// What is in the element. It is empty until the tree is measured.
    pub(super) content: Cell<Content>,
}

impl Node {
    pub(super) fn element(&self) -> Option<&Element> {
        match self {
            Self::Element(element) => Some(element),
            Self::Other | Self::Text(_) => None,
        }
    }
}

impl Element {
    pub(super) fn name(&self) -> &str {
        &self.name.local
    }

    pub(super) fn heading_level(&self) -> Option<u8> {
        match self.name().as_bytes() {
            [b'h', digit @ b'1'..=b'6'] => Some(digit - b'0'),
            _ => None,
        }
    }
}

/// Builds a tree as html5ever directs.
pub(super) struct Sink(RefCell<Tree<Node>>);

impl Default for Sink {
    fn default() -> Self {
        Self(RefCell::new(Tree::new(Node::Other)))
    }
}

impl Sink {
    pub(super) fn nodes(&self) -> usize {
        self.0.borrow().values().len()
    }

    fn create(&self, node: Node) -> NodeId {
        self.0.borrow_mut().orphan(node).id()
    }

    fn id_of(&self, node: NodeOrText<NodeId>) -> NodeId {
        match node {
            NodeOrText::AppendNode(id) => id,
            NodeOrText::AppendText(text) => self.create(Node::Text(text)),
        }
    }

    fn with<T>(&self, id: NodeId, work: impl FnOnce(NodeMut<'_, Node>) -> T) -> T {
        work(
            self.0
                .borrow_mut()
                .get_mut(id)
                .expect("this tree gave the id"),
        )
    }

    fn has_parent(&self, id: NodeId) -> bool {
        self.with(id, |mut it| it.parent().is_some())
    }
}

impl TreeSink for Sink {
    type Handle = NodeId;
    type Output = Tree<Node>;
    type ElemName<'a> = Ref<'a, QualName>;

    fn finish(self) -> Tree<Node> {
        self.0.into_inner()
    }

    fn get_document(&self) -> NodeId {
        self.0.borrow().root().id()
    }

    fn elem_name<'a>(&'a self, target: &'a NodeId) -> Ref<'a, QualName> {
        Ref::map(self.0.borrow(), |tree| {
            let element = tree.get(*target).and_then(|it| it.value().element());
            &element.expect("html5ever asks only about elements").name
        })
    }

    fn create_element(&self, name: QualName, attrs: Vec<Attribute>, _: ElementFlags) -> NodeId {
        self.create(Node::Element(Element {
            mark: Mark::of(&name.local, &attrs),
            name,
            content: Cell::default(),
        }))
    }

    fn create_comment(&self, _: StrTendril) -> NodeId {
        self.create(Node::Other)
    }

    fn create_pi(&self, _: StrTendril, _: StrTendril) -> NodeId {
        self.create(Node::Other)
    }

    fn append(&self, parent: &NodeId, child: NodeOrText<NodeId>) {
        let child = self.id_of(child);
        self.with(*parent, |mut it| {
            it.append_id(child);
        });
    }

    fn append_based_on_parent_node(
        &self,
        element: &NodeId,
        previous: &NodeId,
        child: NodeOrText<NodeId>,
    ) {
        if self.has_parent(*element) {
            self.append_before_sibling(element, child);
        } else {
            self.append(previous, child);
        }
    }

    fn append_before_sibling(&self, sibling: &NodeId, node: NodeOrText<NodeId>) {
        let node = self.id_of(node);
        self.remove_from_parent(&node);
        if self.has_parent(*sibling) {
            self.with(*sibling, |mut it| {
                it.insert_id_before(node);
            });
        }
    }

    fn remove_from_parent(&self, target: &NodeId) {
        self.with(*target, |mut it| it.detach());
    }

    fn reparent_children(&self, node: &NodeId, parent: &NodeId) {
        self.with(*parent, |mut it| it.reparent_from_id_append(*node));
    }

    /// A template is left out as a whole, so its content needs no tree of its own.
    fn get_template_contents(&self, target: &NodeId) -> NodeId {
        *target
    }

    fn same_node(&self, one: &NodeId, other: &NodeId) -> bool {
        one == other
    }

    fn allow_declarative_shadow_roots(&self, _: &NodeId) -> bool {
        false
    }

    fn parse_error(&self, _: Cow<'static, str>) {}

    fn append_doctype_to_document(&self, _: StrTendril, _: StrTendril, _: StrTendril) {}

    fn set_quirks_mode(&self, _: QuirksMode) {}

    fn add_attrs_if_missing(&self, _: &NodeId, _: Vec<Attribute>) {}
}
