//! Counts the repeated elements of an encoded request.
//!
//! An empty element takes two bytes on the wire and up to a few hundred once decoded. So a request within the
//! size limit could still take gigabytes. The API's descriptors say which fields are repeated, and which
//! contain messages. For other services, such as xDS, only the top-level fields are counted.

use std::collections::HashMap;

use prost::Message;
use prost_types::field_descriptor_proto::Label;
use prost_types::{DescriptorProto, FileDescriptorSet};
use quorate_coordination::limits::{too_large, too_many_operations};
use quorate_core::error::Error;

use super::wire::{malformed, next_field};

/// Requests of up to this many bytes skip the check on the number of repeated protobuf elements, because they
/// cannot contain many.
pub(super) const SMALL_BYTES: usize = 512;
/// The assumed minimum size in bytes of a repeated protobuf element with real content. The maximum number of
/// such elements in a request is the request size limit divided by this size.
const BYTES_PER_ELEMENT: usize = 20;
/// The approximate memory of a decoded element that is a message.
const MESSAGE_BYTES: usize = 256;
/// The approximate memory of any other decoded element, excluding its contents.
const SCALAR_BYTES: usize = 32;
/// The maximum nesting of messages.
const DEPTH_MAX: usize = 32;
/// The message types that count as operations of a transaction. The setting `transaction_operations` limits
/// their number in a request.
const OPERATIONS: [&str; 2] = [".quorate.v1.MultiOperation", ".quorate.v1.Read"];

/// Describes the protobuf message types of the gRPC API, and limits how many repeated elements a request may
/// contain. A message type is identified by its index in `types`.
#[derive(Debug, Default)]
pub(super) struct Schema {
    /// For each message type, its fields that are repeated or contain a message.
    types: Vec<Vec<Field>>,
    by_name: HashMap<String, usize>,
    /// The request type of each method path.
    requests: HashMap<String, usize>,
    operations_max: usize,
    elements_max: usize,
}

#[derive(Debug)]
struct Field {
    number: u64,
    is_repeated: bool,
    is_operation: bool,
    message_type: Option<usize>,
}

#[derive(Default)]
struct Counts {
    operations: usize,
    elements: usize,
    bytes: usize,
}

impl Schema {
    pub fn new(operations_max: usize, request_bytes_max: usize) -> Schema {
        let files = FileDescriptorSet::decode(quorate_proto::FILE_DESCRIPTOR_SET).unwrap_or_default().file;
        let mut types = Vec::new();
        for file in &files {
            collect_types(&format!(".{}", file.package()), &file.message_type, &mut types);
        }
        let elements_max = operations_max.saturating_add(request_bytes_max / BYTES_PER_ELEMENT);
        let by_name = types.iter().enumerate().map(|(index, (name, _))| (name.clone(), index)).collect();
        let mut schema = Schema { by_name, operations_max, elements_max, ..Schema::default() };
        for (_, message) in &types {
            let fields = message.field.iter().map(|field| Field {
                number: field.number().unsigned_abs().into(),
                is_repeated: field.label() == Label::Repeated,
                is_operation: OPERATIONS.contains(&field.type_name()),
                message_type: schema.message_type(field.type_name()),
            });
            let fields = fields.filter(|field| field.is_repeated || field.message_type.is_some()).collect();
            schema.types.push(fields);
        }
        for file in &files {
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    let input = schema.message_type(method.input_type());
                    schema.requests.extend(input.map(|input| (path, input)));
                }
            }
        }
        schema
    }

    /// Returns the index of the message type with the given full name, such as `.quorate.v1.Request`.
    pub fn message_type(&self, name: &str) -> Option<usize> {
        self.by_name.get(name).copied()
    }

    /// Returns the request type of the method at `path`.
    pub fn request_of(&self, path: &str) -> Option<usize> {
        self.requests.get(path).copied()
    }

    /// Counts the repeated protobuf elements in the encoded `message`, and checks the count against the
    /// limits. Returns approximately how many bytes of memory the elements will take once decoded.
    ///
    /// # Errors
    /// Returns `TooLarge` if there are too many elements, and `Internal` if `message` is not valid protobuf.
    pub fn check(&self, message_type: Option<usize>, message: &[u8]) -> Result<usize, Error> {
        if message.len() <= SMALL_BYTES {
            return Ok(0);
        }
        let mut counts = Counts::default();
        self.count(message_type, message, 0, &mut counts)?;
        if counts.operations > self.operations_max {
            return Err(too_many_operations(counts.operations, self.operations_max));
        }
        if counts.elements > self.elements_max {
            let field = "repeated elements in the request's protobuf fields exceed the limit";
            return Err(too_large(field, counts.elements, self.elements_max));
        }
        Ok(counts.bytes)
    }

    fn count(
        &self,
        message_type: Option<usize>,
        mut message: &[u8],
        depth: usize,
        counts: &mut Counts,
    ) -> Result<(), Error> {
        const UNKNOWN: Field =
            Field { number: 0, is_repeated: true, is_operation: false, message_type: None };
        if depth > DEPTH_MAX {
            return Err(malformed());
        }
        while let Some((header, payload)) = next_field(&mut message)? {
            let field = match message_type {
                Some(known) => self.types[known].iter().find(|field| field.number == header.number),
                None => Some(&UNKNOWN),
            };
            let Some(field) = field else { continue };
            if field.is_repeated {
                counts.elements += 1;
                counts.operations += usize::from(field.is_operation);
                counts.bytes += if field.message_type.is_some() { MESSAGE_BYTES } else { SCALAR_BYTES };
            }
            if header.is_delimited && field.message_type.is_some() {
                self.count(field.message_type, payload, depth + 1, counts)?;
            }
        }
        Ok(())
    }
}

fn collect_types<'a>(
    scope: &str,
    messages: &'a [DescriptorProto],
    types: &mut Vec<(String, &'a DescriptorProto)>,
) {
    for message in messages {
        let name = format!("{scope}.{}", message.name());
        collect_types(&name, &message.nested_type, types);
        types.push((name, message));
    }
}
