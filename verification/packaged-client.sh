#!/usr/bin/env bash
# Packages the client crates, builds the program in client/README.md against the packages outside
# the checkout, and runs it on a development cluster. BELLWETHER_BIN names the broker binary.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

target="${CARGO_TARGET_DIR:-$PWD/target}"
binary="${BELLWETHER_BIN:-$target/release/bellwether}"
crates=(bellwether-protocol bellwether-tls bellwether-net bellwether-text bellwether-client)
work="$(mktemp -d)"
cluster=
clean_up() {
    if [ -n "$cluster" ]; then
        kill "$cluster"
        wait "$cluster" || true
    fi
    rm -rf "$work"
}
trap clean_up EXIT

# Building the program verifies the packages, so cargo need not build them first.
cargo package --locked --allow-dirty --no-verify --target-dir "$work/packages" \
    "${crates[@]/#/--package=}"

mkdir -p "$work/program/src"
# shellcheck disable=SC2016 # The backticks are Markdown.
sed -n '/^```rust$/,/^```$/{/^```/!p}' client/README.md >"$work/program/src/main.rs"
cp Cargo.lock "$work/program/"
cat >"$work/program/Cargo.toml" <<'END'
[package]
name = "packaged-client"
edition = "2024"

[dependencies]
bellwether-client = "*"
serde = { version = "1", features = ["derive"] }
tokio = { version = "1", features = ["macros", "rt-multi-thread"] }

[patch.crates-io]
END
for crate in "${crates[@]}"; do
    mkdir "$work/$crate"
    tar -xzf "$work/packages/package/$crate"-*.crate -C "$work/$crate" --strip-components 1
    echo "$crate = { path = '$work/$crate' }" >>"$work/program/Cargo.toml"
done
(cd "$work/program" && cargo build --quiet --target-dir "$target/packaged-client")

"$binary" dev --brokers 1 --base-port 0 --amqp-base-port 0 --http-base-port 0 >"$work/dev.log" &
cluster=$!
address=
while [ -z "$address" ]; do
    kill -0 "$cluster"
    sleep 0.1
    address="$(awk '$1 == "broker" && $2 == 1 { print $3; exit }' "$work/dev.log")"
done
printed="$(timeout 60 "$target/packaged-client/debug/packaged-client" "$address")"
echo "$printed"
[ "$printed" = 'Order { item: "apples", count: 42 }' ]
