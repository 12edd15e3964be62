//! The functions on lists, sets and maps.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::values::{Computed, count, list, number, object, of_map, of_number, of_set, room, string, weight};

/// The longest result of `range`, as in Nomad.
const RANGE_ITEMS_MAX: usize = 1_024;

/// Calls a function; none if it is not one of these.
pub(super) fn call(name: &str, arguments: &[Value]) -> Computed<Option<Value>> {
    let is_present = |item: &&Value| !item.is_null() && **item != "";
    Ok(Some(match (name, arguments) {
        ("length", [Value::Object(fields)]) => fields.len().into(),
        ("length", [Value::String(text)]) => text.chars().count().into(),
        ("length", [items]) => list(items)?.len().into(),
        ("tolist", [items]) => list(items)?.clone().into(),
        ("toset", [items]) => of_set(list(items)?.clone()),
        ("tomap", [fields]) => object(fields)?.clone().into(),
        ("chunklist", [items, size]) => match count(size)? {
            0 => json!([list(items)?]),
            size => list(items)?.chunks(size).collect(),
        },
        ("coalesce", values) => values
            .iter()
            .find(|value| !value.is_null())
            .ok_or("no non-null arguments")?
            .clone(),
        ("coalescelist", lists) => {
            let first = lists
                .iter()
                .find(|items| items.as_array().is_some_and(|items| !items.is_empty()));
            first.ok_or("no non-empty list")?.clone()
        }
        ("compact", [items]) => list(items)?.iter().filter(is_present).cloned().collect(),
        ("concat", lists) => joined(lists)?.into(),
        ("contains", [items, item]) => list(items)?.contains(item).into(),
        ("distinct", [items]) => {
            let mut seen = BTreeSet::new();
            list(items)?
                .iter()
                .filter(|item| seen.insert(item.to_string()))
                .cloned()
                .collect()
        }
        ("element", [items, at]) => {
            let items = list(items)?;
            items[count(at)?.checked_rem(items.len()).ok_or("the list is empty")?].clone()
        }
        ("flatten", [items]) => flattened(list(items)?).into(),
        ("index", [Value::Object(fields), key]) => fields.get(&string(key)?).ok_or("invalid key")?.clone(),
        ("index", [items, at]) => list(items)?.get(count(at)?).ok_or("invalid index")?.clone(),
        ("keys", [fields]) => object(fields)?.keys().cloned().collect(),
        ("values", [fields]) => object(fields)?.values().cloned().collect(),
        ("lookup", [fields, key, default]) => object(fields)?.get(&string(key)?).unwrap_or(default).clone(),
        ("merge", maps) => {
            let mut merged = Map::new();
            for fields in maps.iter().filter(|fields| !fields.is_null()) {
                merged.extend(object(fields)?.clone());
            }
            of_map(merged)
        }
        ("range", [end]) => range(0.0, number(end)?, None)?,
        ("range", [start, end]) => range(number(start)?, number(end)?, None)?,
        ("range", [start, end, step]) => range(number(start)?, number(end)?, Some(number(step)?))?,
        ("reverse", [items]) => list(items)?.iter().rev().cloned().collect(),
        ("setunion", sets) => of_set(joined(sets)?),
        ("setintersection", [first, others @ ..]) => {
            let mut common = list(first)?.clone();
            for other in others {
                let other: BTreeSet<_> = list(other)?.iter().map(Value::to_string).collect();
                common.dedup();
                common.retain(|item| other.contains(&item.to_string()));
                room(common.len() * others.len())?;
            }
            of_set(common)
        }
        ("setproduct", sets) => product(sets)?,
        ("slice", [items, start, end]) => list(items)?
            .get(count(start)?..count(end)?)
            .ok_or("the indexes are out of range")?
            .into(),
        ("sort", [items]) => {
            let mut texts = list(items)?.iter().map(string).collect::<Computed<Vec<_>>>()?;
            texts.sort();
            texts.into()
        }
        ("zipmap", [keys, values]) => {
            let (keys, values) = (list(keys)?, list(values)?);
            if keys.len() != values.len() {
                return Err("the numbers of keys and values differ".to_owned());
            }
            of_map(
                keys.iter()
                    .zip(values)
                    .map(|(key, value)| Ok((string(key)?, value.clone())))
                    .collect::<Computed<_>>()?,
            )
        }
        _ => return Ok(None),
    }))
}

fn joined(lists: &[Value]) -> Computed<Vec<Value>> {
    let mut all = Vec::new();
    for items in lists {
        all.extend_from_slice(list(items)?);
    }
    Ok(all)
}

fn flattened(items: &[Value]) -> Vec<Value> {
    items
        .iter()
        .flat_map(|item| {
            item.as_array()
                .map_or_else(|| vec![item.clone()], |inner| flattened(inner))
        })
        .collect()
}

fn range(start: f64, end: f64, step: Option<f64>) -> Computed {
    let step = step.unwrap_or(if end < start { -1.0 } else { 1.0 });
    let length = ((end - start) / step).ceil();
    if !(0.0..=RANGE_ITEMS_MAX as f64).contains(&length) {
        return Err(format!("the step must lead to the end within {RANGE_ITEMS_MAX} values"));
    }
    (0..length as u32)
        .map(|at| of_number(start + f64::from(at) * step))
        .collect()
}

fn product(sets: &[Value]) -> Computed {
    let sets = sets.iter().map(list).collect::<Computed<Vec<_>>>()?;
    let rows = sets.iter().fold(1_usize, |rows, set| rows.saturating_mul(set.len()));
    room(sets.iter().fold(0_usize, |bytes, set| {
        bytes.saturating_add((rows / set.len().max(1)).saturating_mul(set.iter().map(weight).sum()))
    }))?;
    let row = |mut at: usize| {
        let mut row = Vec::new();
        for set in sets.iter().rev() {
            row.push(set[at % set.len()].clone());
            at /= set.len();
        }
        row.into_iter().rev().collect::<Value>()
    };
    Ok((0..rows).map(row).collect())
}
