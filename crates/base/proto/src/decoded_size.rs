//! Estimates from a request's encoded bytes how much memory it will take once decoded.
//!
//! An empty element of a list has two bytes on the wire, and up to hundreds in memory. So the size
//! of a request says nothing about the memory that it needs. Here its bytes are walked through
//! once, as prost does when it decodes them, but nothing is allocated. The build script has
//! recorded what each field takes.

mod holders;
mod wire;

use holders::Holder::{self, Boxed, Inline};
use prost::{
    DecodeError,
    encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field},
};

use wire::Wire;

/// prost's recursion limit for nested messages.
const DEPTH_MAX: u32 = 100;
/// The maximum number of heap-allocating fields in one message.
const FIELDS_MAX: usize = 32;

/// While its call runs, a name or a setting takes up to this many times its length in memory: it is
/// parsed, copied into definitions, and quoted in messages. Even `"",` in a list becomes a whole
/// `String`.
const SETTING_COPIES: u64 = 16;

/// A field that allocates memory on the heap when its message is decoded.
struct Field {
    number: u32,
    holder: Holder,
    value: Value,
}

/// How a field's value is encoded on the wire.
#[derive(Clone, Copy)]
enum Value {
    Varint,
    /// A number of this many bytes.
    Fixed(usize),
    /// A value of a row, or a filter.
    Text,
    /// A string that is neither a row's value nor a filter, such as a name or a setting.
    Setting,
    /// Shared with the buffer of the request.
    Bytes,
    /// A nested message, identified by its index in the layout table.
    Message(usize),
    /// Bytes that are decoded as this message later.
    Embedded(usize),
}

use Value::{Bytes, Embedded, Fixed, Message, Setting, Text, Varint};

/// The tables of one set of services, as the build script has written them.
macro_rules! tables {
    ($module:ident, $file:literal) => {
        #[allow(
            dead_code,
            unused_imports,
            reason = "not every table has everything, and only one is searched by call"
        )]
        mod $module {
            use super::{
                FIELDS_MAX, Field,
                Holder::{Boxed, Inline, List, Table},
                Measured, MessageType,
                Value::{Bytes, Embedded, Fixed, Message, Setting, Text, Varint},
            };

            include!(concat!(env!("OUT_DIR"), $file));
        }
    };
}

tables!(public, "/public.layouts.rs");
tables!(admin, "/admin.layouts.rs");
tables!(internal, "/internal.layouts.rs");

/// A request or response whose decoded size can be estimated from its bytes.
pub trait Measured {
    /// The message's entry in the layout tables.
    const TYPE: MessageType;
}

/// A message type's layout, from which the decoded size of its messages is estimated.
#[derive(Clone, Copy)]
pub struct MessageType {
    /// The fields of this and other messages.
    messages: &'static [&'static [Field]],
    declared: Declared,
    number: usize,
}

/// The name of each message, and the numbers of all its fields.
type Declared = &'static [(&'static str, &'static [u32])];

/// A field that a client has sent and this release does not know. Decoding drops it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct UnknownField {
    /// The name of the message that contains the field.
    pub message: &'static str,
    /// The protobuf field number.
    pub number: u32,
}

impl MessageType {
    /// Returns the request type of a call of the public API, given as `/package.Service/Method`.
    #[must_use]
    pub fn of_request(call: &str) -> Option<Self> {
        let requests = public::REQUESTS;
        let found = requests.binary_search_by_key(&call, |(known, _)| known);
        found.ok().map(|at| Self {
            messages: public::MESSAGES,
            declared: public::DECLARED,
            number: requests[at].1,
        })
    }

    /// Returns a slight overestimate of the memory that decoding a message allocates, including
    /// allocator overhead but not the encoded bytes. `pieces` are the encoded bytes.
    ///
    /// Stops early once the estimate exceeds `bytes_max`, or where prost would fail to decode. It
    /// then returns the estimate so far.
    #[must_use]
    pub fn decoded_bytes<'a>(
        self,
        pieces: impl Iterator<Item = &'a [u8]> + Clone,
        bytes_max: u64,
    ) -> u64 {
        self.measure(pieces, bytes_max, 1).0
    }

    /// Like [`Self::decoded_bytes`], but includes the copies that a call makes of the names and
    /// settings in its request. Also returns the first unknown field.
    #[must_use]
    pub fn served_bytes<'a>(
        self,
        pieces: impl Iterator<Item = &'a [u8]> + Clone,
        bytes_max: u64,
    ) -> (u64, Option<UnknownField>) {
        self.measure(pieces, bytes_max, SETTING_COPIES)
    }

    fn measure<'a>(
        self,
        pieces: impl Iterator<Item = &'a [u8]> + Clone,
        bytes_max: u64,
        setting_copies: u64,
    ) -> (u64, Option<UnknownField>) {
        let mut walk = Walk {
            setting_copies,
            messages: self.messages,
            bytes: 0,
            bytes_max,
            has_merged: false,
            declared: self.declared,
            unknown: None,
        };
        // Any error that ends the walk early also ends the real decoding.
        drop(walk.message(self.number, &mut Wire::new(pieces), 0, DEPTH_MAX));
        // When the parts of a message are merged, each of its lists may double its capacity once
        // more.
        let bytes = if walk.has_merged {
            walk.bytes.saturating_mul(2)
        } else {
            walk.bytes
        };
        (bytes, walk.unknown)
    }
}

/// The walk ended before the message did.
struct Ended;

impl From<DecodeError> for Ended {
    fn from(_: DecodeError) -> Self {
        Self
    }
}

struct Walk {
    messages: &'static [&'static [Field]],
    /// The factor by which the length of a setting is multiplied.
    setting_copies: u64,
    /// The memory counted so far.
    bytes: u64,
    bytes_max: u64,
    /// Whether a message was sent in parts.
    has_merged: bool,
    declared: Declared,
    unknown: Option<UnknownField>,
}

impl Walk {
    /// Walks a message until `end` bytes of input are left. Like prost, it notices a field that
    /// overruns its message only after reading the field.
    fn message<'a, I: Iterator<Item = &'a [u8]> + Clone>(
        &mut self,
        message: usize,
        wire: &mut Wire<'a, I>,
        end: usize,
        depth: u32,
    ) -> Result<(), Ended> {
        let fields = self.messages[message];
        let mut counts = [0_u32; FIELDS_MAX];
        while wire.left() > end {
            let (number, wire_type) = decode_key(wire)?;
            let Some(at) = fields.iter().position(|f| f.number == number) else {
                let (message, numbers) = self.declared[message];
                if !numbers.contains(&number) {
                    self.unknown.get_or_insert(UnknownField { message, number });
                }
                skip_field(wire_type, number, wire, DecodeContext::default())?;
                continue;
            };
            let field = &fields[at];
            let more = self.value(field, wire_type, wire, depth)?;
            let count = &mut counts[at];
            self.has_merged |= matches!(field.value, Message(_))
                && matches!(field.holder, Inline | Boxed(_))
                && *count > 0;
            let before = *count;
            *count = count.saturating_add(more);
            self.add(field.holder.growth(before, *count))?;
        }
        if wire.left() == end {
            Ok(())
        } else {
            Err(Ended)
        }
    }

    /// Walks the payload that follows a field's key. Returns the number of values in it.
    fn value<'a, I: Iterator<Item = &'a [u8]> + Clone>(
        &mut self,
        field: &Field,
        wire_type: WireType,
        wire: &mut Wire<'a, I>,
        depth: u32,
    ) -> Result<u32, Ended> {
        if wire_type != WireType::LengthDelimited {
            skip_field(wire_type, field.number, wire, DecodeContext::default())?;
            return Ok(1);
        }
        let len = usize::try_from(decode_varint(wire)?).map_err(|_| Ended)?;
        let end = wire.left().checked_sub(len).ok_or(Ended)?;
        // Messages have at most 4 GiB.
        let count = |values| Ok(u32::try_from(values).unwrap_or(u32::MAX));
        match field.value {
            Varint => return count(wire.count_varints(len)),
            Fixed(size) => {
                wire.skip(len);
                return count(len.div_ceil(size));
            }
            Text => {
                wire.skip(len);
                self.add(holders::allocated(len as u64))?;
            }
            Setting => {
                wire.skip(len);
                self.add(holders::allocated(len as u64 * self.setting_copies))?;
            }
            Bytes => wire.skip(len),
            Message(_) | Embedded(_) if depth == 0 => return Err(Ended),
            Message(message) => self.message(message, wire, end, depth - 1)?,
            Embedded(message) => {
                // An invalid embedded message does not stop the outer request from being decoded.
                drop(self.message(message, &mut wire.part(len), 0, depth - 1));
                wire.skip(len);
                self.add(0)?;
            }
        }
        Ok(1)
    }

    fn add(&mut self, bytes: u64) -> Result<(), Ended> {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes > self.bytes_max {
            Err(Ended)
        } else {
            Ok(())
        }
    }
}
