//! Quotas on queues, exchanges and bindings: `bellwether cluster limits`, and the check that a
//! restore stays within them.

use bellwether_client::{Client, Number, NumberOf};
use serde_json::json;

use super::table::{grouped, print_json, print_table, table};
use crate::outcome::Failure;

/// Prints each quota with its current usage.
pub async fn show(client: &Client, json: bool) -> Result<(), Failure> {
    let numbers = client.count_objects().await?;
    if json {
        let rows: Vec<_> = numbers
            .iter()
            .map(|number| {
                json!({ "setting": number.of.setting(), "used": number.used, "most": number.most })
            })
            .collect();
        return print_json(&json!({ "limits": rows }));
    }
    let mut rows = table(&["what", "used", "limit", "setting"]);
    for Number { of, used, most } in numbers {
        rows.add_row([of.what().to_owned(), grouped(used), grouped(most), of.setting().to_owned()]);
    }
    print_table(&rows)
}

/// Fails if creating `more` objects of each kind would exceed a quota.
pub fn check_fits(numbers: &[Number], more: &[(NumberOf, usize)]) -> Result<(), Failure> {
    let too_many = more.iter().filter_map(|(of, more)| {
        let number = numbers.iter().find(|number| number.of == *of)?;
        let wanted = number.used.saturating_add(*more as u64);
        (*more > 0 && wanted > number.most).then(|| {
            let (setting, most) = (of.setting(), number.most);
            format!(
                "\n  {} would be {wanted}, and {setting} allows {most}: `bellwether cluster config \
                 set {setting} {wanted}`",
                of.what()
            )
        })
    });
    let text: String = too_many.collect();
    if text.is_empty() {
        return Ok(());
    }
    Err(Failure::NotDone(format!(
        "nothing was restored because it would exceed the cluster's limits:{text}\n\
         Raise the limits first, or delete unused objects."
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exceeded_quota_names_its_setting_and_only_additions_are_checked() {
        let numbers = [
            Number { of: NumberOf::Queues, used: 8, most: 10 },
            Number { of: NumberOf::Bindings, used: 30, most: 20 },
        ];
        check_fits(&numbers, &[(NumberOf::Queues, 2), (NumberOf::Bindings, 0)]).unwrap();
        let more = [(NumberOf::Queues, 3), (NumberOf::Exchanges, 9), (NumberOf::Bindings, 1)];
        let Failure::NotDone(refused) = check_fits(&numbers, &more).unwrap_err() else {
            panic!("an exceeded quota must be reported as not done")
        };
        assert!(refused.contains("queues would be 11, and queues-max allows 10"), "{refused}");
        assert!(refused.contains("config set bindings-max 31"), "{refused}");
        assert!(!refused.contains("exchanges"), "{refused}");
    }
}
