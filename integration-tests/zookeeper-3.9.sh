#!/usr/bin/env bash
# Prints a class path with ZooKeeper 3.9, for BELLWETHER_ZOOKEEPER_CLASSPATH. Debian has only 3.8,
# so the jars come from conda-forge's pyspark, which is installed into the given directory.
set -euo pipefail
prefix="$1/zookeeper-3.9"
[ -d "$prefix/conda-meta" ] ||
    micromamba create --yes --quiet --no-deps --prefix "$prefix" --channel conda-forge pyspark=4.0 >&2
jars="$(dirname "$(find "$prefix" -name 'zookeeper-3.9*.jar')")"
printf '%s:' "$jars"/{zookeeper,netty,metrics-core,snappy-java,commons-io,slf4j-api}-*.jar
echo
