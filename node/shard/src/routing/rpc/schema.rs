//! Describes the typed requests as they are on the wire, and compares two such descriptions.
//!
//! A schema has one line for each request, response, field and variant:
//!
//! ```text
//! request presence | request | `delivery::PresenceRequest`
//! request presence | response | [bool]
//! struct delivery::PresenceRequest | users | [string]
//! struct delivery::PresenceRequest | limit | option<u32> = default
//! ```
//!
//! The names in backticks only link the lines. They are not on the wire, so a comparison follows
//! them and accepts a type that was renamed or moved.

#[cfg(test)]
mod tests;
mod tracer;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The suffix after the shape of a field that a sender may omit.
const HAS_DEFAULT: &str = " = default";

type AddRequest = fn(&mut Schema, &str) -> Result<(), String>;
/// The shapes of a definition's fields or variants, by name.
type Members = BTreeMap<String, String>;

/// The requests that any node of this process has registered.
static REGISTERED: Mutex<BTreeMap<&str, AddRequest>> = Mutex::new(BTreeMap::new());

/// Includes a request in [`Schema::of_registered_requests`].
pub fn record<Request, Response>(name: &'static str)
where
    Request: Serialize + DeserializeOwned,
    Response: Serialize + DeserializeOwned,
{
    REGISTERED.lock().insert(name, Schema::add_request::<Request, Response>);
}

/// Definitions by their headings: `request NAME`, `struct NAME` or `enum NAME`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Schema(BTreeMap<String, Members>);

/// The differences between two schemas, one sentence each.
#[derive(Debug, Default)]
pub struct Changes {
    /// New fields with a default, which both builds can decode.
    pub compatible: BTreeSet<String>,
    /// The changes that break compatibility: either the old or the new build cannot decode a
    /// message or answer a request of the other build.
    pub incompatible: BTreeSet<String>,
}

impl Schema {
    /// Describes all requests for which a node of this process has registered a handler.
    ///
    /// # Errors
    /// If a request contains a type that is not suitable for the wire. The error has one line for
    /// each such request, which says how to fix it.
    pub fn of_registered_requests() -> Result<Self, String> {
        let mut schema = Self::default();
        let mut errors = Vec::new();
        for (name, add) in REGISTERED.lock().iter() {
            errors.extend(add(&mut schema, name).err().map(|error| format!("{name}: {error}")));
        }
        if errors.is_empty() { Ok(schema) } else { Err(errors.join("\n")) }
    }

    fn add_request<Request, Response>(&mut self, name: &str) -> Result<(), String>
    where
        Request: Serialize + DeserializeOwned,
        Response: Serialize + DeserializeOwned,
    {
        let request = tracer::trace(self, tracer::sample::<Request>)?;
        let response = tracer::trace(self, tracer::sample::<Response>)?;
        self.add_shapes(name, request, response)
    }

    fn add_shapes(&mut self, name: &str, request: String, response: String) -> Result<(), String> {
        if !request.starts_with('`') {
            return Err("the request cannot gain a field: make it a struct with braces".into());
        }
        if response.starts_with('(') {
            return Err("a tuple cannot gain a field: make the response a struct".into());
        }
        let members = [("request".to_owned(), request), ("response".to_owned(), response)];
        self.0.insert(format!("request {name}"), members.into());
        Ok(())
    }

    /// Parses the text that `Display` writes.
    ///
    /// # Errors
    /// Names the first line that has another form.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut schema = Self::default();
        for line in text.lines() {
            let columns: Vec<&str> = line.split(" | ").collect();
            let members = schema.0.entry(columns[0].to_owned()).or_default();
            match columns[1..] {
                [] => {}
                [member, shape] => drop(members.insert(member.to_owned(), shape.to_owned())),
                _ => return Err(format!("expected one or three columns: {line}")),
            }
        }
        Ok(schema)
    }

    /// Returns how this schema differs from the `old` one on the wire.
    pub fn changes_since(&self, old: &Self) -> Changes {
        let mut comparison =
            Comparison { old, new: self, visited: BTreeSet::new(), changes: Changes::default() };
        let headings = old.0.keys().chain(self.0.keys());
        for heading in headings.filter(|heading| heading.starts_with("request ")) {
            if !self.0.contains_key(heading) {
                comparison.changes.incompatible.insert(format!("{heading} was removed"));
            } else if !old.0.contains_key(heading) {
                comparison.changes.incompatible.insert(format!("{heading} is new"));
            } else {
                comparison.compare_definitions(heading, heading);
            }
        }
        comparison.changes
    }
}

impl fmt::Display for Schema {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (heading, members) in &self.0 {
            if members.is_empty() {
                writeln!(out, "{heading}")?;
            }
            for (member, shape) in members {
                writeln!(out, "{heading} | {member} | {shape}")?;
            }
        }
        Ok(())
    }
}

struct Comparison<'a> {
    old: &'a Schema,
    new: &'a Schema,
    /// The pairs of definitions that have already been compared. Each pair has the heading (such as
    /// `struct NAME`) in the old schema, and the heading in the new one.
    visited: BTreeSet<(String, String)>,
    changes: Changes,
}

impl Comparison<'_> {
    /// Compares a definition of the old schema with one of the new schema, and records the changes.
    /// Returns false if either definition does not exist.
    fn compare_definitions(&mut self, old_heading: &str, heading: &str) -> bool {
        let Some(old) = self.old.0.get(old_heading) else { return false };
        let Some(new) = self.new.0.get(heading) else { return false };
        if !self.visited.insert((old_heading.to_owned(), heading.to_owned())) {
            return true;
        }
        for member in old.keys().filter(|member| !new.contains_key(*member)) {
            self.changes.incompatible.insert(format!("{heading}: {member} was removed or renamed"));
        }
        for (member, shape) in new {
            let change = match old.get(member) {
                Some(old_shape) if self.shapes_match(old_shape, shape) => continue,
                Some(old_shape) => format!("changed from {old_shape} to {shape}"),
                None if shape.ends_with(HAS_DEFAULT) => {
                    self.changes.compatible.insert(format!("{heading}: {member} is new"));
                    continue;
                }
                None if heading.starts_with("enum ") => "is a new variant".to_owned(),
                None => "is new and has no default".to_owned(),
            };
            self.changes.incompatible.insert(format!("{heading}: {member} {change}"));
        }
        true
    }

    /// Returns whether two shapes are equal. The types that they refer to may have different names,
    /// but the definitions of those types must match.
    fn shapes_match(&mut self, old: &str, new: &str) -> bool {
        let mut parts = old.split('`').zip(new.split('`')).enumerate();
        old.matches('`').count() == new.matches('`').count()
            && parts.all(|(index, (old, new))| match index % 2 {
                0 => old == new,
                _ => ["struct", "enum"].iter().any(|kind| {
                    self.compare_definitions(&format!("{kind} {old}"), &format!("{kind} {new}"))
                }),
            })
    }
}
