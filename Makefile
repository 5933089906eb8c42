# The recipes of the project; each is one command or one script. `make` alone lists them.
.DEFAULT_GOAL := help
.PHONY: help deps build client pgo demo check test test-system test-all test-new-etcd test-vm test-upgrade test-recipes bench chaos fuzz lint audit shellcheck docs examples images image package release

# Where scripts/deps.sh puts the tools that it does not install for the whole system.
export PATH := $(CURDIR)/target/tools/bin:$(PATH)

help: ## Lists these recipes
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "make %-14s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

demo: ## Shows three nodes that share their work, and one of them killed
	@scripts/demo.sh

check: ## Checks format and lints, and runs the tests that need no root, Docker or browser
	scripts/check.sh $(ARGS)

test: ## Runs the quick tests: the core crates and real three-node clusters; needs no root
	@scripts/test.sh $(ARGS)

test-system: ## Checks format and lints, and runs the whole suite on its own container engine; needs root or sudo
	scripts/test-system.sh $(ARGS)

test-all: ## Runs the suite with its long tests, then test-new-etcd, test-vm and test-recipes
	scripts/test-system.sh --all
	$(MAKE) test-new-etcd
	HEARTH_BIN=$${HEARTH_BIN:-$${CARGO_TARGET_DIR:-target}/debug/hearth} $(MAKE) test-vm
	$(MAKE) test-recipes

test-recipes: ## Runs the other recipes and the documented builds, long ones in a short form: make test-recipes ARGS="docs chaos"
	scripts/test-recipes.sh $(ARGS)

test-vm: ## Installs the package in a virtual machine with systemd, cgroups v2 and firewalls: make test-vm HEARTH_BIN=FILE
	scripts/test-vm.sh

FROM = 459bf442
test-upgrade: ## Upgrades three nodes of an earlier commit under load behind haproxy: make test-upgrade FROM=COMMIT
	scripts/test-upgrade.sh '$(FROM)'

test-new-etcd: ## Runs the tests of the store and the queue on the etcd of Debian unstable
	scripts/test-new-etcd.sh

lint: ## Runs all static checks, also of dependencies, rustdoc, the site, and a node without its default features
	scripts/lint.sh $(ARGS)

shellcheck: ## Checks the shell scripts alone
	scripts/deps.sh check
	scripts/lint.sh shell

audit: ## Looks for advisories about the dependencies; needs the network
	scripts/deps.sh lint
	cargo deny --log-level error check advisories

fuzz: ## Fuzzes each parser of foreign bytes for five minutes: make fuzz ARGS="--seconds 60 TARGET"
	scripts/fuzz.sh $(ARGS)

bench: ## Compares Hearth with nginx, Traefik, HAProxy, BullMQ and Restate in 30 minutes: make bench ARGS="--help"
	scripts/bench.sh $(ARGS)

chaos: ## Kills nodes, stores, links and disks under load, and writes a report: make chaos ARGS="--minutes 5 --scenarios all"
	scripts/chaos.sh $(ARGS)

docs: ## Builds the documentation site in target/site
	scripts/docs.sh

build: ## Builds target/release/hearth
	scripts/deps.sh build
	cargo build --release --locked --package hearth

client: ## Builds target/client/hearth: only the client commands, for Linux or macOS
	scripts/client.sh

pgo: ## Builds target/pgo/hearth: static, and optimised with a profile of the benchmark
	scripts/pgo.sh

package: ## Makes a tarball and a Debian package in target/package, with full optimisation
	scripts/package.sh $(ARGS)

release: ## Builds all files of a release in target/release-files: make release ARGS="--binary target/pgo/hearth"
	scripts/release.sh $(ARGS)

image: ## Builds the container image hearth:latest: make image ARGS="--program target/pgo/hearth"
	scripts/hearth-image.sh $(ARGS)

examples: ## Builds the example functions into target/examples/bin
	scripts/examples.sh

images: ## Builds the images of the example functions: make images ARGS="--docker-host unix:///var/run/docker.sock"
	scripts/images.sh $(ARGS)

deps: ## Installs what build, demo, bench and the tests need, where it is missing
	scripts/deps.sh
