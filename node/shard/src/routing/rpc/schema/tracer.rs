//! Finds the shape of a type on the wire.
//!
//! The tracer runs the type's `Deserialize` implementation on a special deserializer, which records
//! what the implementation asks for and answers with sample values.
//!
//! One run sees only one variant of each enum, so each remaining variant needs a run of its own.
//! There is also one run for each field of a struct, in which that field is omitted. If the type
//! still deserializes, the field has a default.

use std::any::type_name;
use std::collections::{BTreeMap, VecDeque};

use serde::Serialize;
use serde::de::value::{Error, StrDeserializer};
use serde::de::{self, DeserializeOwned, DeserializeSeed, Error as _, Expected, Visitor};

use super::{HAS_DEFAULT, Schema};
use crate::routing::rpc;

/// An unknown field that the tracer adds to every struct, as a newer node might.
const UNKNOWN_FIELD: &str = "field of a later release";
/// The deepest nesting that is allowed. Only a recursive type exceeds it, and a peer could overflow
/// the stack by sending a value of such a type.
const DEPTH_MAX: usize = 32;

type Names = &'static [&'static str];

/// The choices that the tracer makes during one run of `Deserialize`.
#[derive(Clone, Default)]
struct Run {
    /// The variant that this run takes for each enum, keyed by the enum's heading in the schema
    /// (`enum NAME`). For an enum that is not listed, the run takes the first variant.
    variants: BTreeMap<String, &'static str>,
    /// The field that this run leaves out, as a pair: the heading of its struct in the schema
    /// (`struct NAME`), and the name of the field.
    omitted: Option<(String, &'static str)>,
}

#[derive(Default)]
pub(super) struct Tracer {
    schema: Schema,
    run: Run,
    queued: VecDeque<Run>,
    /// A stack of the shapes of finished values. A shape stays here until the container that holds
    /// its value has been traced too.
    shapes: Vec<String>,
    /// The structs and enums that enclose the current value. Each is given by its heading in the
    /// schema, such as `struct Name`.
    path: Vec<String>,
}

/// Returns the shape of the type that `sample` builds, and adds its structs and enums to `schema`.
pub(super) fn trace(
    schema: &mut Schema,
    sample: fn(&mut Tracer) -> Result<(), Error>,
) -> Result<String, String> {
    let mut tracer = Tracer { schema: std::mem::take(schema), ..Tracer::default() };
    tracer.queued.push_back(Run::default());
    let mut shape = String::new();
    while let Some(run) = tracer.queued.pop_front() {
        tracer.run = run;
        tracer.shapes.clear();
        tracer.path.clear();
        match (sample(&mut tracer), tracer.run.omitted.take()) {
            (Ok(()), None) => shape = tracer.pop_shape(),
            (Err(error), None) => return Err(format!("{error} (in [{}])", tracer.path.join(", "))),
            (Ok(()), Some((heading, field))) => {
                let members = tracer.schema.0.entry(heading).or_default();
                members.entry(field.to_owned()).or_default().push_str(HAS_DEFAULT);
            }
            (Err(_), Some(_)) => {}
        }
    }
    *schema = tracer.schema;
    Ok(shape)
}

/// Builds one sample value of `T`, and checks that it survives a round trip through the real wire
/// encoding.
pub(super) fn sample<T: Serialize + DeserializeOwned>(tracer: &mut Tracer) -> Result<(), Error> {
    let encoded = rpc::encode(&T::deserialize(tracer)?);
    match rpc::decode::<T>(&encoded) {
        Some(decoded) if rpc::encode(&decoded) == encoded => Ok(()),
        _ => Err(Error::custom("a value changes on the wire: serialize what is deserialized")),
    }
}

/// Removes the module paths of the standard library from the name of a type.
fn short_name(name: &str) -> String {
    let paths = name.split_inclusive(['<', '(', '[', ' ']);
    paths
        .map(|path| match path.split("::").next() {
            Some("core" | "alloc" | "std") => path.rsplit("::").next().unwrap_or(path),
            _ => path,
        })
        .collect()
}

// These methods are not generic, so that they are compiled once and not for each traced type.
impl Tracer {
    fn push_shape(&mut self, shape: &str) {
        self.shapes.push(shape.to_owned());
    }

    fn pop_shape(&mut self) -> String {
        self.shapes.pop().expect("every value leaves its shape")
    }

    /// Replaces the last `count` shapes on the stack with the shape of the container that holds
    /// them.
    fn wrap(&mut self, open: &str, count: usize, close: &str) -> Result<(), Error> {
        let inner = self.shapes.split_off(self.shapes.len() - count).join(", ");
        let shape = format!("{open}{inner}{close}");
        if shape.starts_with("option<option<") {
            return Err(Error::custom("`Some(None)` would arrive as `None`: use an enum"));
        }
        if shape == "[u8]" || shape.starts_with("(u8, u8, u8, u8") {
            return Err(Error::custom("bytes would be a list of numbers: use `serde_bytes`"));
        }
        self.shapes.push(shape);
        Ok(())
    }

    /// Returns sample bytes. For a fixed-size array, the length is parsed from the text of
    /// `expected`, because `serde_bytes` reveals it nowhere else.
    fn bytes(&mut self, expected: &dyn Expected) -> &'static [u8] {
        let length = expected.to_string().rsplit(' ').next().and_then(|word| word.parse().ok());
        self.shapes.push(length.map_or("bytes".to_owned(), |length| format!("bytes<{length}>")));
        &[1; 1024][..length.unwrap_or(1)]
    }

    /// Starts a struct or an enum. Returns whether it is seen for the first time.
    fn enter(&mut self, heading: &str) -> Result<bool, Error> {
        if self.path.len() == DEPTH_MAX {
            return Err(Error::custom("the type is recursive: use a flat list"));
        }
        self.path.push(heading.to_owned());
        let is_new = !self.schema.0.contains_key(heading);
        self.schema.0.entry(heading.to_owned()).or_default();
        Ok(is_new)
    }

    fn enter_struct(&mut self, name: &str, fields: Names) -> Result<Fields<'_>, Error> {
        let heading = format!("struct {}", short_name(name));
        if self.enter(&heading)? {
            for field in fields {
                let omitted = Some((heading.clone(), *field));
                self.queued.push_back(Run { omitted, ..self.run.clone() });
            }
        }
        let mut left = fields.to_vec();
        left.retain(|field| self.run.omitted != Some((heading.clone(), *field)));
        // Do not add the unknown field to types of the standard library. `Duration` and `Range`
        // refuse unknown fields, and they will never gain new ones.
        if !name.starts_with("core::") {
            left.push(UNKNOWN_FIELD);
        }
        Ok(Fields { tracer: self, left })
    }

    /// Starts tracing an enum, and returns the variant that the current run takes.
    fn enter_enum(&mut self, name: &str, variants: Names) -> Result<&'static str, Error> {
        let heading = format!("enum {}", short_name(name));
        if self.enter(&heading)? {
            for variant in &variants[1..] {
                let mut run = self.run.clone();
                run.variants.insert(heading.clone(), variant);
                self.queued.push_back(run);
            }
        }
        Ok(self.run.variants.get(&heading).unwrap_or(&variants[0]))
    }

    /// Takes the shape of the value that was just traced off the stack, and records it as the shape
    /// of `member`, which is a field or variant of the current type.
    fn finish_member(&mut self, member: &str) {
        let shape = self.pop_shape();
        let members = self.path.last().and_then(|heading| self.schema.0.get_mut(heading));
        if member != UNKNOWN_FIELD {
            members.expect("a type was entered").entry(member.to_owned()).or_insert(shape);
        }
    }

    fn leave(&mut self) {
        let heading = self.path.pop().expect("a type was entered");
        let (_, name) = heading.split_once(' ').expect("a heading starts with its kind");
        self.shapes.push(format!("`{name}`"));
    }
}

macro_rules! scalars {
    ($($method:ident: $shape:literal => $visit:ident($($sample:expr)?);)+) => {$(
        fn $method<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
            self.push_shape($shape);
            visitor.$visit($($sample)?)
        }
    )+};
}

impl de::Deserializer<'static> for &mut Tracer {
    type Error = Error;

    scalars! {
        deserialize_bool: "bool" => visit_bool(true);
        deserialize_u8: "u8" => visit_u8(1);
        deserialize_u16: "u16" => visit_u16(1);
        deserialize_u32: "u32" => visit_u32(1);
        deserialize_u64: "u64" => visit_u64(1);
        deserialize_u128: "u128" => visit_u128(1);
        deserialize_i8: "i8" => visit_i8(1);
        deserialize_i16: "i16" => visit_i16(1);
        deserialize_i32: "i32" => visit_i32(1);
        deserialize_i64: "i64" => visit_i64(1);
        deserialize_i128: "i128" => visit_i128(1);
        deserialize_f32: "f32" => visit_f32(1.0);
        deserialize_f64: "f64" => visit_f64(1.0);
        deserialize_char: "char" => visit_char('a');
        deserialize_str: "string" => visit_borrowed_str("a");
        deserialize_string: "string" => visit_str("a");
        deserialize_identifier: "string" => visit_str("a");
        deserialize_unit: "unit" => visit_unit();
        deserialize_ignored_any: "ignored" => visit_unit();
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'static>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom(
            "the type has no fixed shape: do without `flatten`, `tag` and `untagged`",
        ))
    }

    fn deserialize_bytes<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
        let bytes = self.bytes(&visitor);
        visitor.visit_borrowed_bytes(bytes)
    }

    fn deserialize_byte_buf<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_option<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
        let value = visitor.visit_some(&mut *self)?;
        self.wrap("option<", 1, ">")?;
        Ok(value)
    }

    fn deserialize_unit_struct<V: Visitor<'static>>(
        self,
        _: &str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_unit(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'static>>(
        self,
        _: &str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
        let value = visitor.visit_seq(Elements { tracer: self, left: 1 })?;
        self.wrap("[", 1, "]")?;
        Ok(value)
    }

    fn deserialize_tuple<V: Visitor<'static>>(
        self,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let value = visitor.visit_seq(Elements { tracer: self, left: length })?;
        self.wrap("(", length, ")")?;
        Ok(value)
    }

    fn deserialize_tuple_struct<V: Visitor<'static>>(
        self,
        _: &str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_map<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
        let value = visitor.visit_map(Elements { tracer: self, left: 1 })?;
        self.wrap("map<", 2, ">")?;
        Ok(value)
    }

    fn deserialize_struct<V: Visitor<'static>>(
        self,
        _: &str,
        fields: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        // The visitor of a `Range` yields a tuple of its bounds, so its type name lacks the word
        // `Range`. Add it.
        let name = match type_name::<V::Value>() {
            bounds if bounds.starts_with('(') => &["core::ops::Range", bounds].concat(),
            name => name,
        };
        let value = visitor.visit_map(self.enter_struct(name, fields)?)?;
        self.leave();
        Ok(value)
    }

    fn deserialize_enum<V: Visitor<'static>>(
        self,
        _: &str,
        variants: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let name = self.enter_enum(type_name::<V::Value>(), variants)?;
        let value = visitor.visit_enum(Variant { tracer: self, name })?;
        self.finish_member(name);
        self.leave();
        Ok(value)
    }
}

/// The elements of a list or a tuple, or the entries of a map.
struct Elements<'a> {
    tracer: &'a mut Tracer,
    left: usize,
}

impl de::SeqAccess<'static> for Elements<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'static>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        Ok(Some(seed.deserialize(&mut *self.tracer)?))
    }
}

impl de::MapAccess<'static> for Elements<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'static>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<S: DeserializeSeed<'static>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(&mut *self.tracer)
    }
}

/// The fields of a struct, from the last to the first.
struct Fields<'a> {
    tracer: &'a mut Tracer,
    left: Vec<&'static str>,
}

impl de::MapAccess<'static> for Fields<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'static>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        let Some(field) = self.left.last() else { return Ok(None) };
        Ok(Some(seed.deserialize(StrDeserializer::<Error>::new(field))?))
    }

    fn next_value_seed<S: DeserializeSeed<'static>>(&mut self, seed: S) -> Result<S::Value, Error> {
        let value = seed.deserialize(&mut *self.tracer)?;
        self.tracer.finish_member(self.left.pop().expect("a key precedes its value"));
        Ok(value)
    }
}

struct Variant<'a> {
    tracer: &'a mut Tracer,
    name: &'static str,
}

impl de::EnumAccess<'static> for Variant<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'static>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((seed.deserialize(StrDeserializer::<Error>::new(self.name))?, self))
    }
}

impl de::VariantAccess<'static> for Variant<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        self.tracer.push_shape("-");
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'static>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self.tracer)
    }

    fn tuple_variant<V: Visitor<'static>>(
        self,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        de::Deserializer::deserialize_tuple(self.tracer, length, visitor)
    }

    fn struct_variant<V: Visitor<'static>>(
        self,
        fields: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let name = [type_name::<V::Value>(), self.name].join("::");
        let value = visitor.visit_map(self.tracer.enter_struct(&name, fields)?)?;
        self.tracer.leave();
        Ok(value)
    }
}
