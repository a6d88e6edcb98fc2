//! Checks the gRPC API against the last release's descriptors: no element is removed, and none changes its
//! number, type, label, oneof or streaming mode.

use std::collections::BTreeMap;

use prost::Message;
use prost_types::{DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet};

use super::exceptions::{Incompatibility, assert_compatible};
use super::{LAST, released};

/// Maps the full name of each API element to the properties that clients depend on.
type Elements = BTreeMap<String, String>;

fn elements(encoded: &[u8]) -> Elements {
    let mut elements = Elements::new();
    for file in FileDescriptorSet::decode(encoded).expect("the descriptor set decodes").file {
        let package = file.package();
        for message in &file.message_type {
            add_message(&mut elements, package, message);
        }
        for choice in &file.enum_type {
            add_enum(&mut elements, package, choice);
        }
        for service in &file.service {
            for method in &service.method {
                let streams = |is_streaming| if is_streaming { "stream " } else { "" };
                let types = format!(
                    "{}{} -> {}{}",
                    streams(method.client_streaming()),
                    method.input_type(),
                    streams(method.server_streaming()),
                    method.output_type()
                );
                elements.insert(format!("{package}.{}/{}", service.name(), method.name()), types);
            }
        }
    }
    elements
}

fn add_message(elements: &mut Elements, outside: &str, message: &DescriptorProto) {
    let name = format!("{outside}.{}", message.name());
    elements.insert(name.clone(), "message".into());
    for field in &message.field {
        elements.insert(format!("{name}.{}", field.name()), of_field(message, field));
    }
    for inner in &message.nested_type {
        add_message(elements, &name, inner);
    }
    for choice in &message.enum_type {
        add_enum(elements, &name, choice);
    }
}

fn of_field(message: &DescriptorProto, field: &FieldDescriptorProto) -> String {
    let choice = field.oneof_index.and_then(|index| message.oneof_decl.get(usize::try_from(index).ok()?));
    format!(
        "number {}, {:?} {:?} {}, oneof {:?}, default {:?}, packed {:?}, JSON {}",
        field.number(),
        field.label(),
        field.r#type(),
        field.type_name(),
        choice.map(|choice| choice.name()),
        field.default_value,
        field.options.as_ref().and_then(|options| options.packed),
        field.json_name(),
    )
}

fn add_enum(elements: &mut Elements, outside: &str, choice: &EnumDescriptorProto) {
    for value in &choice.value {
        let name = format!("{outside}.{}.{}", choice.name(), value.name());
        elements.insert(name, format!("number {}", value.number()));
    }
}

/// Returns the elements of `old` that are missing or changed in `new`.
fn differences(old: &Elements, new: &Elements) -> Vec<Incompatibility> {
    let differ = |(name, was): (&String, &String)| {
        let found = match new.get(name) {
            Some(is) if is == was => return None,
            Some(is) => format!("was {was}\n    is  {is}"),
            None => "was removed".into(),
        };
        Some(Incompatibility { name: name.clone(), found })
    };
    old.iter().filter_map(differ).collect()
}

#[test]
fn the_api_is_backward_compatible() {
    let new = elements(quorate_proto::FILE_DESCRIPTOR_SET);
    let old = elements(&std::fs::read(released(LAST, "api.binpb")).expect("api.binpb is readable"));
    assert!(old.len() > 300, "expected the whole API, found only {} elements", old.len());
    assert_compatible(LAST, "api", &differences(&old, &new));
}

#[test]
fn incompatible_api_changes_are_detected() {
    let old = elements(quorate_proto::FILE_DESCRIPTOR_SET);
    let method = old.keys().find(|name| name.contains('/')).expect("the API has a method").clone();
    let field = old
        .iter()
        .find(|(_, part)| part.starts_with("number 2,"))
        .expect("the API has a field with number 2")
        .0
        .clone();
    let mut new = old.clone();
    new.remove(&method);
    new.insert(field.clone(), old[&field].replace("number 2,", "number 3,"));
    let names: Vec<String> = differences(&old, &new).into_iter().map(|one| one.name).collect();
    assert!(names.len() == 2 && names.contains(&method) && names.contains(&field), "{names:?}");
    assert!(differences(&new, &old).iter().all(|one| one.name == field), "additions are compatible");
}
