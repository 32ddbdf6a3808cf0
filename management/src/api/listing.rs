//! RabbitMQ's query parameters for lists: filtering by name, sorting, paging and `columns`.

use std::cmp::Ordering;

use axum::Json;
use axum::extract::FromRequestParts;
use axum::http::StatusCode;
use axum::http::request::Parts;
use bellwether_client::stats::{NameFilter, Page};
use bellwether_coordinator::users::NameSearch;
use serde_json::{Value, json};

use super::input::Parameters;
use super::nodes::node_names;
use super::writer::{JsonText, Object, columns_within, select};
use super::{Answer, Route, Written};
use crate::ApiError;

const PAGE_SIZE_DEFAULT: u32 = 100;
const PAGE_SIZE_MAX: u32 = 500;
const COLUMNS_MAX: usize = 200;

/// How the caller wants a list or an object to be presented.
pub(super) struct Listing {
    pub name: NameFilter,
    /// A field, with dots between the levels of nested objects.
    pub sort: Option<String>,
    pub reverse: bool,
    page: Option<Paging>,
    columns: Vec<String>,
}

#[derive(Clone, Copy)]
struct Paging {
    /// Counts from 1.
    number: u32,
    size: u32,
}

impl Paging {
    fn offset(self) -> u32 {
        (self.number - 1).saturating_mul(self.size)
    }
}

/// The rows to request from the broker. The default is all of them, in the default order.
#[derive(Default)]
pub(super) struct Window<Sort> {
    pub sort: Sort,
    pub descending: bool,
    pub offset: u32,
    pub limit: Option<u32>,
    /// False if the broker cannot sort by the requested field, which leaves sorting and paging to
    /// [`Listing::gathered`].
    is_final: bool,
}

impl<S: Send + Sync> FromRequestParts<S> for Listing {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Listing, ApiError> {
        Listing::parse(&Parameters::from_request_parts(parts, state).await?)
    }
}

impl Listing {
    fn parse(parameters: &Parameters) -> Result<Listing, ApiError> {
        let mut name = NameFilter::containing(parameters.text("name").unwrap_or_default());
        name.regex = parameters.flag("use_regex")?;
        let columns = parameters.text("columns").into_iter().flat_map(|all| all.split(','));
        let columns: Vec<String> = columns.map(str::to_owned).collect();
        if columns.len() > COLUMNS_MAX {
            return Err(ApiError::bad_request(format!(
                "at most {COLUMNS_MAX} columns are allowed"
            )));
        }
        Ok(Listing {
            name,
            sort: parameters.text("sort").map(str::to_owned),
            reverse: parameters.flag("sort_reverse")?,
            page: paging(parameters)?,
            columns,
        })
    }

    /// Answers with one object.
    pub fn one(&self, item: Value) -> Answer {
        Ok(Json(select(item, &self.columns())))
    }

    /// Answers with one object that may be large.
    pub fn write_one(&self, write: impl FnOnce(&mut Object<'_>)) -> Written {
        Ok(JsonText::object(&self.columns(), write))
    }

    /// Whether the answer includes `field`, so that it has to be fetched.
    pub fn includes(&self, field: &str) -> bool {
        columns_within(&self.columns(), field).is_some()
    }

    /// Answers with a list, of which `items` are all members in their default order.
    pub fn all(&self, items: impl IntoIterator<Item = Value>) -> Written {
        let (filter, mut page) = (compile(&self.name)?, Page::default());
        page.items.extend(items);
        page.total = page.items.len() as u64;
        page.items.retain(|item| is_named(item, &filter));
        page.filtered = page.items.len() as u64;
        self.gathered(&Window::<()>::default(), page, |item, out| out.fields(item))
    }

    /// What to request from a broker, given the fields that it can sort by.
    pub fn window<Sort: Default>(&self, sort_of: fn(&str) -> Option<Sort>) -> Window<Sort> {
        let Some(sort) = self.sort.as_deref().map_or(Some(Sort::default()), sort_of) else {
            return Window::default();
        };
        let (offset, limit) = (self.page.map_or(0, Paging::offset), self.page.map(|one| one.size));
        Window { sort, descending: self.reverse, offset, limit, is_final: true }
    }

    /// Answers with the rows that a broker returned for `window` and [`Listing::name`].
    pub fn gathered<Sort, Row>(
        &self,
        window: &Window<Sort>,
        page: Page<Row>,
        write: impl Fn(&Row, &mut Object<'_>),
    ) -> Written {
        let rows =
            if window.is_final { page.items } else { self.sort_and_page(page.items, &write) };
        let items = JsonText::array(&self.columns(), &rows, write);
        let Some(paging @ Paging { number, size }) = self.page else { return Ok(items) };
        let filtered = page.filtered;
        if number > 1 && u64::from(paging.offset()) >= filtered {
            let reason =
                format!("Page out of range, page: {number} page size: {size}, len: {filtered}");
            return Err(ApiError::new(StatusCode::BAD_REQUEST, "page_out_of_range", reason));
        }
        let counts = json!({
            "total_count": page.total,
            "filtered_count": filtered,
            "item_count": rows.len(),
            "page": number,
            "page_size": size,
            "page_count": filtered.div_ceil(size.into()),
            "unanswered_nodes": node_names(&page.unanswered),
        });
        Ok(JsonText::object(&[], |out| {
            out.fields(&counts);
            out.text("items", &items);
        }))
    }

    fn sort_and_page<Row>(
        &self,
        mut items: Vec<Row>,
        write: impl Fn(&Row, &mut Object<'_>),
    ) -> Vec<Row> {
        match &self.sort {
            Some(field) => {
                let with_key = |row: Row| {
                    let column = JsonText::object(&[field], |out| write(&row, out)).to_value();
                    (lookup(&column, field).cloned(), row)
                };
                let mut keyed: Vec<_> = items.into_iter().map(with_key).collect();
                keyed.sort_by(|(a, _), (b, _)| self.compare(a.as_ref(), b.as_ref()));
                items = keyed.into_iter().map(|(_, row)| row).collect();
            }
            None if self.reverse => items.reverse(),
            None => {}
        }
        let Some(page) = self.page else { return items };
        items.into_iter().skip(page.offset() as usize).take(page.size as usize).collect()
    }

    /// Unknown values sort last in both directions.
    fn compare(&self, a: Option<&Value>, b: Option<&Value>) -> Ordering {
        let (Some(a), Some(b)) = (a, b) else { return b.is_some().cmp(&a.is_some()) };
        let order = match (a.as_f64(), b.as_f64(), a.as_str(), b.as_str()) {
            (Some(a), Some(b), ..) => a.total_cmp(&b),
            (None, None, Some(a), Some(b)) => a.cmp(b),
            (None, None, None, None) => a.to_string().cmp(&b.to_string()),
            _ => (a.is_number(), a.is_string()).cmp(&(b.is_number(), b.is_string())),
        };
        if self.reverse { order.reverse() } else { order }
    }

    fn columns(&self) -> Vec<&str> {
        self.columns.iter().map(String::as_str).collect()
    }
}

impl Route {
    /// Documents a route that answers with [`Listing::one`].
    pub(super) fn shows(self, item: Value) -> Route {
        let description = "Only these fields, separated by commas. A dot selects a nested field.";
        self.query("columns", json!("name,vhost"), description).returns(item)
    }

    /// Documents a route that answers with a list of items like `item`.
    pub(super) fn lists(self, item: Value) -> Route {
        let page = json!({
            "items": [item], "item_count": 1, "filtered_count": 1, "total_count": 1,
            "page": 1, "page_size": PAGE_SIZE_DEFAULT, "page_count": 1, "unanswered_nodes": [],
        });
        self.shows(json!([item]))
            .returns(page)
            .query("page", json!(1), "Answer with this page, from 1, instead of an array.")
            .query("page_size", json!(PAGE_SIZE_DEFAULT), "1 to 500 items. The default is 100.")
            .query("name", json!("orders"), "Only names that contain this text, in any case.")
            .query("use_regex", json!(false), "`name` is a regular expression.")
            .query("sort", json!("name"), "The field to sort by. A dot selects a nested field.")
            .query("sort_reverse", json!(false), "Sort in descending order.")
    }
}

/// Nameless items always pass.
fn is_named(item: &Value, filter: &NameSearch) -> bool {
    item["name"].as_str().is_none_or(|name| filter.is_match(name))
}

pub(super) fn compile(name: &NameFilter) -> Result<NameSearch, ApiError> {
    let built = NameSearch::new(&name.text, name.regex);
    built.map_err(|error| ApiError::bad_request(format!("invalid name filter: {error}")))
}

fn paging(parameters: &Parameters) -> Result<Option<Paging>, ApiError> {
    let Some(number) = parameters.text("page") else { return Ok(None) };
    let size = parameters.text("page_size").map_or(Ok(PAGE_SIZE_DEFAULT), str::parse);
    if let (Ok(number @ 1..), Ok(size @ 1..=PAGE_SIZE_MAX)) = (number.parse::<u32>(), size) {
        return Ok(Some(Paging { number, size }));
    }
    let reason = format!("page must be 1 or more, and page_size 1 to {PAGE_SIZE_MAX}");
    Err(ApiError::new(StatusCode::BAD_REQUEST, "invalid_pagination_parameters", reason))
}

fn lookup<'a>(item: &'a Value, field: &str) -> Option<&'a Value> {
    field.split('.').try_fold(item, |value, name| value.get(name)).filter(|value| !value.is_null())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(query: &str) -> Option<Value> {
        let items = [
            json!({ "name": "a.1", "stats": { "rate": 10, "count": 1 } }),
            json!({ "name": "AB1" }),
            json!({ "name": "c", "stats": { "rate": 9.5, "count": 2 } }),
        ];
        let parameters = Parameters::of(&format!("/?{query}").parse().unwrap()).ok()?;
        Listing::parse(&parameters)
            .and_then(|listing| listing.all(items))
            .ok()
            .map(|json| json.to_value())
    }

    fn names(query: &str) -> Vec<String> {
        let items = list(query).unwrap().as_array().unwrap().clone();
        items.iter().map(|item| item["name"].as_str().unwrap().to_owned()).collect()
    }

    #[test]
    fn unknown_values_sort_last_in_both_directions() {
        assert_eq!(names("sort=stats.rate"), ["c", "a.1", "AB1"]);
        assert_eq!(names("sort=stats.rate&sort_reverse=true"), ["a.1", "c", "AB1"]);
    }

    #[test]
    fn name_is_plain_text_unless_use_regex_is_set() {
        assert_eq!(names("name=A.1"), ["a.1"]);
        assert_eq!(names("name=A.1&use_regex=true"), ["a.1", "AB1"]);
        assert_eq!(list("name=(&use_regex=true"), None);
    }

    #[test]
    fn page_counts_the_filtered_items_and_selects_columns() {
        let expected = json!({
            "items": [{ "stats": { "count": 2 } }], "item_count": 1, "filtered_count": 3,
            "total_count": 3, "page": 2, "page_size": 2, "page_count": 2, "unanswered_nodes": [],
        });
        assert_eq!(list("page=2&page_size=2&columns=stats.count,absent"), Some(expected));
    }

    #[test]
    fn only_the_first_page_may_be_empty() {
        assert_eq!(list("page=1&name=z").unwrap()["page_count"], 0);
        for query in ["page=2&name=z", "page=0", "page=1&page_size=501", "page=4294967295"] {
            assert_eq!(list(query), None, "{query}");
        }
    }
}
