# The one command surface. `make demo` and `make test` need nothing before them.
#
# Every target that builds the workspace enables the same features, so all of them share one build with a plain
# `cargo test`. `--bin` leaves out what that program does not need.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.PHONY: help setup demo bank dist test test-python test-real test-long test-released test-upgrade test-dist golden chaos \
	measure scale bench bench-quick bench-jobs bench-python bench-guard check check-format check-lints check-docs \
	check-licences check-scripts check-api check-fresh check-platforms audit api fix

WHOLE := --workspace --all-features
TARGET = $(shell bash -c 'source scripts/tools.sh; target_directory')
# Released commits, oldest first: programs written for any of them go on compiling and working.
RELEASES := c205d37 2a3b924 ca39c9c f4bc557
# The oldest commit that can share a cluster with this one.
BASELINE := 771f62a
# Packages outside the workspace.
OTHERS := benches examples/deploy/check scripts/list-api
BENCH_JOBS_TOOLS := @scripts/setup unshare:util-linux ip:iproute2; \
	scripts/ray-and-dask || echo "bench: skipping the comparison with Ray and Dask" >&2
BENCH_JOBS := cd benches && cargo run --locked --release --bin jobs --
# The build of the other benchmarks includes this program, so `cargo run` would compile the library a second time.
BENCH_BUILT_JOBS := source scripts/tools.sh; cd benches && cargo bench --locked --bench shapes --no-run && \
	"$$(target_directory)/release/jobs"
WITH_WHEEL := --python ../dist/*.whl
BENCH_SHAPES := source scripts/tools.sh; cd benches && cargo bench --locked --bench shapes --
# Where `make bench` saves its raw samples: an absolute path outside the repository.
SAMPLES ?= $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/standin/bench-samples

help: ## lists the commands
	@grep -E '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/^([a-z-]+):[^#]*## (.*)/make \1\t\2/'

setup: ## installs missing packages (Debian, Ubuntu), or lists what to install; builds RocksDB once
	@scripts/setup
	@scripts/rocksdb
	@scripts/share-build

demo: setup ## runs PageRank on eleven processes, and kills one of them (ARGS="--help" for its options)
	cargo build --locked $(WHOLE) --bin pagerank --bin standin
	$(TARGET)/debug/pagerank $(or $(ARGS),--kill worker-7@20 --pace 200)

bank: setup ## runs transfers between accounts while peers are killed at random (ARGS="--help" for its options)
	cargo build --locked $(WHOLE) --bin bank
	$(TARGET)/debug/bank $(ARGS)

dist: ## writes a wheel and an archive of the command to dist/ (needs micromamba)
	@scripts/setup
	@scripts/share-build
	@scripts/dist
	@scripts/share-build

test: setup ## runs all fast tests (ONE=text runs only those whose name contains the text)
	@scripts/test $(if $(ONE),one $(ONE),default)
ifndef ONE
	@scripts/test-python
endif

test-python: setup ## runs only the tests of the Python package (ONE=text as for test)
	@scripts/test-python $(if $(ONE),-k $(ONE))

test-real: setup ## runs the cluster tests with real networking and disks, the examples, and all regression plans
	@STANDIN_REAL=1 scripts/test real $(ONE)
ifndef ONE
	cargo test --locked --manifest-path examples/deploy/check/Cargo.toml
endif

test-long: setup ## runs the slow tests: soak tests, more seeds, and the test suites of all releases (several hours)
	@scripts/test long $(ONE)
ifndef ONE
	@STANDIN_REAL=1 scripts/test campaigns
	@TESTED_SEEDS=1..21 scripts/test-python -k random_faults
	@scripts/released --tests $(RELEASES)
	cargo test --locked --manifest-path benches/Cargo.toml --lib --bins
endif

test-released: setup ## runs the documented programs and examples of all releases against the current library
	@scripts/released $(RELEASES)

test-upgrade: setup ## upgrades real processes from the baseline and from earlier releases (part of test-long)
	@scripts/test long compatibility::binaries

test-dist: dist ## runs the tests of the Python package on the files in dist/, and installs it from a git URL
	@scripts/test-python --dist

golden: setup ## records the data directories of a release (RELEASE=commit); see raft-tests/data/README.md
	$(if $(RELEASE),,$(error name the release: make golden RELEASE=commit))
	$(if $(wildcard raft-tests/data/$(RELEASE)/*.tar.zst),$(error $(RELEASE) is recorded already))
	@scripts/setup zstd /usr/sbin/sshd:openssh-server ssh:openssh-client
	@STANDIN_GOLDEN=$(RELEASE) scripts/test golden
	@STANDIN_GOLDEN=$(RELEASE) scripts/test-python tests/record_release.py

chaos: setup ## injects faults into simulated and real clusters for 15 minutes (seeds: SEEDS=A..B, SEED=N)
	cargo build --locked --release $(WHOLE) --bin chaos
	$(TARGET)/release/chaos sim --wall-minutes 6 --seeds $(or $(SEEDS),0..100000)
	$(TARGET)/release/chaos sim --wall-minutes 2 --seeds $(or $(SEEDS),0..100000) --profile combined --seconds 12
	$(TARGET)/release/chaos sim --wall-minutes 1 --seeds $(or $(SEEDS),0..100000) --profile jobs --seconds 30
	$(TARGET)/release/chaos sim --seeds $(or $(SEEDS),0..50) --profile cancelled --seconds 15
	$(TARGET)/release/chaos programs --seeds $(or $(SEEDS),0..200)
	$(TARGET)/release/chaos scopes --seeds $(or $(SEEDS),0..100)
	$(TARGET)/release/chaos departures --seeds $(or $(SEEDS),0..50)
	$(TARGET)/release/chaos directed --seeds $(or $(SEEDS),0..50)
	$(TARGET)/release/chaos stalls --seeds $(or $(SEEDS),0..200)
	$(TARGET)/release/chaos autoscale --seeds $(or $(SEEDS),0..500)
	$(TARGET)/release/chaos upgrade --seeds $(or $(SEEDS),0..200)
	$(TARGET)/release/chaos savepoints --seeds $(or $(SEEDS),0..200)
	$(TARGET)/release/chaos run --minutes 6 --seed $(or $(SEED),1) --out $(TARGET)/chaos-run-$$(date +%s)

measure: setup ## measures idle CPU use, recovery times and the cost of reliability (ONE=name runs one measurement)
	@scripts/test measure --release $(ONE)

scale: setup ## measures 30 processes, 100,000 actors and a 1 GB state, and rewrites docs/reference/scale.md (8 minutes once built)
	@STANDIN_REWRITE=1 scripts/test scale --release --test it $(ONE)

bench: setup dist ## runs all benchmarks and writes benches/RESULTS.md (about 30 minutes; SAMPLES=dir for the raw samples)
	@source scripts/tools.sh; use_unpacked etcd etcd-server || echo "bench: skipping the comparison with etcd" >&2
	$(BENCH_JOBS_TOOLS)
	$(BENCH_BUILT_JOBS) --save "$(SAMPLES)"
	$(BENCH_BUILT_JOBS) $(WITH_WHEEL) --save "$(SAMPLES)"
	$(BENCH_SHAPES) all --save "$(SAMPLES)" --out .

bench-quick: setup ## runs one smaller round of all Rust benchmarks, and only prints the results (about 7 minutes)
	$(BENCH_SHAPES) all --quick
	$(BENCH_JOBS_TOOLS)
	$(BENCH_BUILT_JOBS) --quick

bench-jobs: setup ## benchmarks only whole jobs and recovery, beside Ray and Dask (about 10 minutes; 5 with ARGS=--quick)
	$(BENCH_JOBS_TOOLS)
	$(BENCH_JOBS) $(ARGS)

bench-python: setup dist ## benchmarks only Python jobs, beside Ray, Dask and joblib (about 10 minutes)
	$(BENCH_JOBS_TOOLS)
	$(BENCH_JOBS) $(WITH_WHEEL) $(ARGS)

bench-guard: setup ## fails if a hot path exceeds benches/instructions.json by 5% (ARGS=--renew updates the file)
	@scripts/setup valgrind
	cd benches && cargo run --locked --release --quiet --bin guard -- $(ARGS)

check: check-format check-scripts check-licences check-lints check-docs check-api ## runs all check-... targets except check-fresh and check-platforms

check-format: ## checks that the Rust code is formatted
	cargo fmt --all -- --check
	for package in $(OTHERS); do cargo fmt --manifest-path $$package/Cargo.toml -- --check; done

check-scripts: ## runs shellcheck, ruff, mypy and actionlint on the scripts and the workflow
	@scripts/check scripts

check-licences: ## checks that all dependencies have permissive licences and come from allowed sources
	@scripts/check licences

check-lints: setup ## checks that clippy has no warnings, including in tests
	cargo clippy --locked $(WHOLE) --all-targets -- -D warnings
	for package in $(OTHERS); do cargo clippy --locked --manifest-path $$package/Cargo.toml --all-targets -- -D warnings; done

check-docs: setup ## checks that rustdoc has no warnings
	RUSTDOCFLAGS="-D warnings" cargo doc --locked $(WHOLE) --no-deps

check-api: setup ## checks that the public API matches docs/api.txt and is compatible with the last release
	@scripts/api check $(lastword $(RELEASES))

check-fresh: setup ## checks that the library compiles with the newest versions of its dependencies, as in a new project
	@scripts/check fresh

check-platforms: ## type-checks the library and command for macOS, and the client for Windows (TARGETS=... for others)
	@scripts/setup
	@scripts/check-platforms $(TARGETS)

audit: ## checks that no dependency has a security advisory (downloads the advisory database)
	@scripts/check advisories

api: setup ## writes docs/api.txt, after a deliberate change of the public API
	@scripts/api write

fix: setup ## formats the code, and applies clippy's automatic fixes
	cargo clippy --locked $(WHOLE) --all-targets --fix --allow-dirty --allow-staged
	cargo fmt --all
	for package in $(OTHERS); do cargo fmt --manifest-path $$package/Cargo.toml; done
