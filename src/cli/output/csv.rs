//! `-o csv`: a result's list of rows as CSV, with the names and values of its JSON form.

use cryptorun_archive::export::text::write_csv_text;
use cryptorun_view::failure::Failure;
use serde::Serialize;
use serde_yaml_ng::{Mapping, Value};

/// Returns the header line and the rows. A nested object has a column for each field, such as `at.wall`; a list is
/// written as JSON.
pub fn to_csv<T: Serialize>(value: &T) -> Result<(String, String), Failure> {
    // The pretty form is that of `-o json`, so no further serializer is compiled for `T`.
    json_to_csv(&serde_json::to_string_pretty(value).map_err(std::io::Error::other)?)
}

fn json_to_csv(json: &str) -> Result<(String, String), Failure> {
    // Parse into the YAML `Value` type, because it preserves field order.
    let value: Value = serde_json::from_str(json).map_err(std::io::Error::other)?;
    let listed = ["rows", "sources", "scopes", "entries"]
        .into_iter()
        .find_map(|key| value.get(key)?.as_sequence());
    let rows = value.as_sequence().or(listed).map_or(std::slice::from_ref(&value), Vec::as_slice);
    let rows: Vec<Value> = rows.iter().cloned().map(flattened).collect();
    let mut names: Vec<&Value> = Vec::new();
    for name in rows.iter().filter_map(Value::as_mapping).flat_map(|row| row.keys()) {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    let cells = |row: &Value| match row.as_mapping() {
        Some(row) => {
            format_csv_line(names.iter().map(|name| row.get(*name).unwrap_or(&Value::Null)))
        }
        None => format_csv_line([row].into_iter()),
    };
    Ok((
        if names.is_empty() { String::new() } else { format_csv_line(names.iter().copied()) },
        rows.iter().map(cells).collect(),
    ))
}

fn flattened(value: Value) -> Value {
    let Value::Mapping(fields) = value else { return value };
    let mut flat = Mapping::new();
    for (name, field) in fields {
        match flattened(field) {
            Value::Mapping(inner) => flat.extend(inner.into_iter().map(|(part, cell)| {
                let parts = [&name, &part].map(|it| it.as_str().unwrap_or_default());
                (parts.join(".").into(), cell)
            })),
            cell => drop(flat.insert(name, cell)),
        }
    }
    Value::Mapping(flat)
}

fn format_csv_line<'a>(cells: impl Iterator<Item = &'a Value>) -> String {
    let is_decimal = |text: &str| {
        let digits = text.strip_prefix('-').unwrap_or(text);
        digits.bytes().all(|it| it.is_ascii_digit() || it == b'.') && digits.parse::<f64>().is_ok()
    };
    let mut out = Vec::new();
    for (index, cell) in cells.enumerate() {
        out.extend((index > 0).then_some(b','));
        match cell {
            Value::Null => {}
            Value::Number(number) => out.extend(number.to_string().bytes()),
            Value::String(text) if is_decimal(text) => out.extend(text.bytes()),
            Value::String(text) => write_csv_text(&mut out, text),
            other => write_csv_text(&mut out, &serde_json::to_string(other).unwrap_or_default()),
        }
    }
    String::from_utf8_lossy(&out).into_owned() + "\n"
}

#[cfg(test)]
mod tests {
    #[test]
    fn numbers_stay_numbers_and_text_stays_text() {
        let rows = serde_json::json!({ "at": 1, "rows": [{ "a": "-1.5", "b": "=A1", "c": [1, 2] }, { "a": -2, "d": true }] });
        let (header, rows) = super::to_csv(&rows).unwrap();
        assert_eq!(header + &rows, "a,b,c,d\n-1.5,'=A1,\"[1,2]\",\n-2,,,true\n");
    }

    #[test]
    fn nested_fields_have_their_own_columns() {
        let rows =
            serde_json::json!([{ "a": { "b": 1, "c": { "d": "=A1" } }, "e": 2 }, { "e": 3 }]);
        let (header, rows) = super::to_csv(&rows).unwrap();
        assert_eq!(header + &rows, "a.b,a.c.d,e\n1,'=A1,2\n,,3\n");
    }
}
