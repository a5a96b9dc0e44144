# The commands that users and most changes need. Each installs its missing tools, and then runs a task of xtask/.

XTASK := scripts/xtask
# Where `make install` puts the binary: for all users if it may, else for this one.
PREFIX ?= $(if $(filter 0,$(shell id -u)),/usr/local,$(HOME)/.local)
# Escapes spaces. Between quotation marks, the shell would not expand a leading ~.
ESCAPED_PREFIX = $(subst $() ,\ ,$(PREFIX))

.DEFAULT_GOAL := help
.PHONY: help demo example docs setup install install-lead install-c go packages
.PHONY: check test test-all upgrade kubernetes fmt lint generate

help:
	@sed -n 's/%:/LANGUAGE:/; s/^\([^[:space:]:]*\):.*## /make \1@/p' $(MAKEFILE_LIST) | tr @ '\t' | expand -t 20
	@printf '\n%s\n' '`$(XTASK) --help` lists the other tasks, such as the simulation and the benchmarks.'

demo: setup-demo ## Starts three servers, injects faults, and checks every guarantee
	@$(XTASK) demo

example: setup-demo ## Runs a single-binary example: NAME=quick-start-embedded, ARGS="..."
	@$(XTASK) example $(NAME) $(ARGS)

docs: setup-docs ## Builds the documentation site into target/docs
	@$(XTASK) docs

setup: setup-all ## Installs missing tools for building, testing and packaging

setup-%:
	@$(XTASK) setup $*

install: setup-install ## Installs `d-engine` into PREFIX: /usr/local for root, else ~/.local; PGO=1
	@$(XTASK) install $(ESCAPED_PREFIX)

install-lead: setup-compiler ## Installs `d-engine-lead`, which routes traffic to the active replica
	@$(XTASK) install-lead $(ESCAPED_PREFIX)

install-c: setup-library ## Installs the C client: the header, the library and d_engine.pc
	@$(XTASK) c install $(ESCAPED_PREFIX)

go: setup-library ## Builds the native library of the Go client
	@$(XTASK) go build

packages: setup-arm64 ## Builds and tests all packages from the last commit; TO=target/packages
	@$(XTASK) packages $(or $(TO),target/packages)

check: setup-check ## Runs the unit tests and in-process clusters of the server and the Rust client
	@$(XTASK) test --check

test: setup-test ## Tests the server, the CLI and the Rust client, with real clusters
	@$(XTASK) test

test-%: setup-% ## Tests one client: c, go, kotlin (with Java), node, python or swift
	@$(XTASK) test-client $*

test-all: setup-all ## Runs every stage of CI, and the long ones; EXCUSED="stages that cannot run here"
	@$(XTASK) test --all

upgrade: setup-test setup-go setup-node setup-python ## Upgrades a cluster of the last release, and runs that release's tests
	@$(XTASK) test --verbose upgrade released_tests

kubernetes: setup-test setup-faults ## Runs Kubernetes' storage tests and a kube-apiserver on d-engine
	@$(XTASK) kubernetes

fmt: setup-format ## Formats the sources in Rust, Go, Python, JavaScript, TypeScript and Kotlin
	@$(XTASK) fmt

lint: setup-lint ## Runs the linters and type checkers, except Swift's, javac and the slow ones
	@$(XTASK) test format build lint simulation_lint client_lint

generate: setup-generate ## Regenerates the checked-in code and reference pages
	@$(XTASK) generate
