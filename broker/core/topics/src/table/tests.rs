use std::collections::BTreeMap;

use super::*;

/// A linear congruential generator.
fn next(state: &mut u64) -> u64 {
    *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
    state.rotate_left(29)
}

#[test]
fn table_behaves_like_a_sorted_map() {
    for seed in 0..6 {
        let mut state = seed;
        let mut random = || next(&mut state);
        let mut table = Table::<4>::default();
        let mut model = BTreeMap::<u64, Row<4>>::new();
        for step in 0..12_000 {
            let is_growing = step / 2_000 % 2 == 0;
            let any_key = random() % (step + 1);
            let key = if random() % 3 <= seed % 3 { step } else { any_key };
            let optional_time = (random() % 2) * (1 << 40 | step);
            let any_width = random() >> (random() % 64);
            let row = [key, optional_time, any_width, u64::MAX - step];
            let known = model.range(any_key * (seed % 2)..).next().map_or(key, |(key, _)| *key);
            if random() % 8 < if is_growing { 6 } else { 1 } {
                assert_eq!(table.insert(row), model.insert(key, row).is_none());
            } else if random() % 8 == 0 {
                let changed = table.update(known, |it| it[2] = any_width);
                model.entry(known).and_modify(|it| it[2] = any_width);
                assert_eq!(changed, model.get(&known).copied());
            } else {
                assert_eq!(table.remove(known), model.remove(&known));
            }
            assert_eq!(table.get(any_key), model.get(&any_key).copied());
            assert_eq!(table.last(), model.values().next_back().copied());
            let following = model.range(any_key..).map(|(_, row)| *row);
            assert!(table.rows_from(any_key).take(2).eq(following.take(2)));
            if step % 500 == 0 {
                let wanted = 0..=1 << 40 | (step / 2);
                let selected = model.values().filter(|row| wanted.contains(&row[1]));
                assert!(table.select(1, wanted.clone()).eq(selected.copied()));
                let stored = put_rows(table.len(), table.rows(), Vec::new());
                let loaded = Table::<4>::take(&mut &stored[..]).unwrap();
                assert_eq!((loaded.len(), table.len()), (model.len(), model.len()));
                assert!(loaded.into_rows().eq(model.values().copied()));
            }
        }
    }
}

#[test]
fn thinned_table_frees_its_memory() {
    const ROWS: u64 = 50_000;
    const KEPT_ONE_IN: u64 = 50;
    let mut table = Table::<2>::default();
    for key in 0..ROWS {
        table.insert([key, 7]);
    }
    assert!(table.memory() < 2 * table.len());
    for key in (0..ROWS).filter(|key| key % KEPT_ONE_IN != 0) {
        table.remove(key);
    }
    assert!(table.memory() < 5 * table.len());
}
