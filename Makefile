# Short names for the tasks in xtask/, which `cargo xtask --help` lists. `make demo` first, `make check` before a commit.

XTASK := scripts/xtask
# Where `make install` puts the binary: for all users if it may, else for this one.
PREFIX ?= $(if $(filter 0,$(shell id -u)),/usr/local,$(HOME)/.local)
# Escapes spaces. Between quotation marks, the shell would not expand a leading ~.
ESCAPED_PREFIX = $(subst $() ,\ ,$(PREFIX))

.DEFAULT_GOAL := help
.PHONY: help setup demo check test test-all build install example soak simulate guard-update bench bench-quick bench-languages
.PHONY: bench-engine bench-peers
.PHONY: bench-dns bench-etcd-api bench-growth bench-production bench-programs etcd kubernetes upgrade generate fmt lint install-c install-lead go packages conformance arm64 docs

# The list has the lines that begin with `##`, and each target with its text after `##`.
help:
	@sed -n -e 's/^## \(.*\)/\n\1/p' -e 's/^\([^[:space:]:]*\):.*## \(.*\)/  make \1\t\2/p' $(MAKEFILE_LIST) | expand -t 24

## Common tasks

demo: setup-demo ## Starts three servers, kills one leader, partitions the next, and checks every guarantee
	@$(XTASK) demo

check: setup-check ## Runs the unit tests and in-process clusters of the server and the Rust client
	@$(XTASK) test --check

test: setup-test ## Tests the server, the CLI and the Rust client, with real clusters
	@$(XTASK) test

test-all: setup-all ## Runs every stage of CI, skips none, and adds the long ones that CI leaves out
	@$(XTASK) test --all

install: setup-install ## Installs `d-engine` into /usr/local/bin, or ~/.local/bin unless you are root; PREFIX=..., PGO=1: faster
	@$(XTASK) install $(ESCAPED_PREFIX)

example: setup-demo ## Runs a single-binary example: NAME=quick-start-embedded, ARGS="..."
	@$(XTASK) example $(NAME) $(ARGS)

docs: ## Builds the documentation site into target/docs; fails on a broken link
	@$(XTASK) docs

setup: setup-all ## Installs missing tools for building, testing and packaging

# `scripts/setup --help` lists the purposes.
setup-%:
	@$(XTASK) setup $*

## After a change

fmt: setup-format ## Formats the sources in Rust, Go, Python, TypeScript and Kotlin
	@$(XTASK) fmt

lint: setup-lint ## Runs the linters and type checkers of all languages
	@$(XTASK) test format build lint simulation_lint client_lint

generate: setup-generate ## Regenerates the checked-in code and reference pages
	@$(XTASK) generate

## Packages

build: setup-install ## Builds `d-engine`, the server and the command line, as it is shipped
	@$(XTASK) cargo build --release --package d-engine-cli

install-lead: setup-compiler ## Installs `d-engine-lead`, which routes traffic to the active replica; PREFIX as for install
	@$(XTASK) install-lead $(ESCAPED_PREFIX)

install-c: setup-library ## Installs the C client: the header, the library and d_engine.pc; PREFIX as for install
	@$(XTASK) c install $(ESCAPED_PREFIX)

go: setup-library ## Builds the native library of the Go client
	@$(XTASK) go build

packages: setup-arm64 ## Builds and tests all packages from the last commit; TO=target/packages
	@$(XTASK) packages $(or $(TO),target/packages)

## Tests of one client, with its part of the conformance suite

prepare-%: setup-%
	@$(XTASK) build-for-clients

.PHONY: test-c test-go test-kotlin test-node test-python test-swift
test-c: prepare-c ## C
	@$(XTASK) test c_client
	@$(XTASK) conformance --built --language=c --language=c_blocking

test-go: prepare-go ## Go
	@$(XTASK) test go_client
	@$(XTASK) conformance --built --language=go

test-kotlin: prepare-kotlin ## Kotlin and Java
	@$(XTASK) test kotlin
	@$(XTASK) conformance --built --language=kotlin --language=java

test-node: prepare-node ## Node.js
	@$(XTASK) test node
	@$(XTASK) conformance --built --language=node

test-python: prepare-python ## Python
	@$(XTASK) test python
	@$(XTASK) conformance --built --language=python --language=python_aio

test-swift: prepare-swift ## Swift; as root, it installs the compiler, which takes 2.7 GB
	@$(XTASK) test swift

## Further tests

conformance: setup-conformance ## Runs the conformance suite on every client; ARGS="--only watch"
	@$(XTASK) conformance $(ARGS)

# DURATION is in seconds. PICTURE is the file for the picture.
soak: setup-faults ## Runs the fault test for an hour and draws it; DURATION=600, SEED=..., NODES=5, PICTURE=...
	@$(XTASK) soak --seconds $(or $(DURATION),3600) --nodes $(or $(NODES),3) $(if $(SEED),--seed $(SEED))

# Without SEED, it tries new seeds until one fails, or for MINUTES.
simulate: setup-faults ## Runs the deterministic fault simulation: SEED=7, SECONDS=100, MINUTES=10
	@$(XTASK) simulate $(if $(SEED),--seed $(SEED)) $(if $(SECONDS),--seconds $(SECONDS)) $(if $(MINUTES),--minutes $(MINUTES))

.PHONY: models
models: setup-compiler ## Checks the protocol models; WHAT=reads: only that model, WITHOUT=quorum: shows why that guard is needed
	@$(XTASK) models $(WHAT) $(if $(WITHOUT),--without $(WITHOUT))

# On two cores, it compiles for a quarter of an hour, and runs for 40 minutes.
arm64: setup-arm64 ## Runs the tests of server, client and clusters on ARM64, under QEMU
	@$(XTASK) arm64 nextest run $(addprefix --package d-engine-,server client cli tests embedded-tests) --lib \
		$(addprefix --test ,client commands calls cluster embedded faults) $(ARGS)

upgrade: setup-test setup-go setup-node setup-python ## Upgrades a cluster of the last release, and runs that release's tests
	@$(XTASK) upgrade
	@$(XTASK) released-tests

etcd: setup-faults ## Runs etcd's own tests and recovery procedures on d-engine; WHAT=common, e2e, robustness or recovery: only that suite
	@$(XTASK) etcd $(WHAT)

kubernetes: setup-test setup-faults ## Runs Kubernetes' storage tests and a kube-apiserver on d-engine
	@$(XTASK) kubernetes

## Benchmarks

bench-programs: ## Only builds the server and the benchmarks
	@$(XTASK) bench build

# WHAT is a subcommand of `d-engine-bench`, with its options.
bench-engine: setup-install ## Measures the Rust client, failovers and the embedded engine; WHAT=embedded: only that
	@$(XTASK) bench engine $(WHAT)

# With ARGS, such as "--churn-seconds 3600", these two run only the comparison on loopback.
bench: setup-bench-languages ## Measures all published results, and writes them to bench/, the README and the docs
	@$(XTASK) bench compare $(ARGS)

bench-quick: setup-bench ## Runs a short bench-peers and bench-production in about four minutes, only against etcd
	@$(XTASK) bench quick $(ARGS)

# SERVER is a d-engine binary to measure instead of a new release build. The Go client then uses the library of the last
# `make go`. PLAIN is a build without PGO, for one more column.
bench-peers: setup-bench ## Benchmarks against etcd, ZooKeeper and NATS, or against the d-engine binary BEFORE=...; ARGS="-only put", SERVER=...
	@$(XTASK) bench peers $(ARGS)

bench-production: setup-bench ## Benchmarks only under production conditions; ARGS="-rounds 1 latency", ARGS=stalls BEFORE=..., SERVER=...
	@$(XTASK) bench production $(ARGS)

bench-growth: setup-bench ## Benchmarks how CPU time and memory grow with the data, against etcd; ARGS="pods=20000", SERVER=...
	@$(XTASK) bench growth $(ARGS)

bench-languages: setup-bench-languages ## Benchmarks every feature in every language against its best peer; ARGS="-only lock", LANGUAGES="cli go", SERVER=...
	@$(XTASK) bench languages $(ARGS)

.PHONY: bench-limiters
bench-limiters: setup-bench setup-node ## Benchmarks rate limiters on d-engine and on Redis; ARGS=10: the seconds of each measurement
	@$(XTASK) bench limiters $(ARGS)

bench-dns: setup-bench ## Benchmarks examples/dns-go against CoreDNS with its etcd plugin
	@$(XTASK) bench dns

# ARGS="5 3 put" measures only puts.
bench-etcd-api: setup-bench ## Benchmarks one shared client, the etcd API and a kube-apiserver against etcd
	@$(XTASK) bench etcd-api $(ARGS)

guard-update: setup-guard ## Updates the instruction counts of the hot paths, see CONTRIBUTING.md
	@$(XTASK) bench guard-update
