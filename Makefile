# Every target creates its own environment, and needs only make and Python 3.11 or newer.
#
#   make demo      repartition six million rows and check the result with another engine
#   make test      run the tests
#   make test-slow  run the tests that take about a second or more
#   make test-clusters  run the tests on clusters of Ray and Dask
#   make test-tpc  check the results of laminar.sql on TPC-H and TPC-DS
#   make test-interop  run the tests against Spark, Kafka, MinIO, PostgreSQL, Kubernetes and older releases
#   make test-release  run the programs in the last release's manual and examples against this code
#   make test-pins  check that the pins of the environments in PINNED_ENVIRONMENTS are complete
#   make test-lowest  run each kind of job, and the tests of the dependencies, with the oldest ones
#   make test-newest-python  run the tests of the fabric on the newest Python
#   make test-latest  run the tests with the newest releases of all dependencies
#   make test-install  install in each documented way, and run the README and the tutorial
#   make nightly   run the long tests, and all simulators:
#   make simulate  run 50,000 seeds of the fabric simulator, then its other scenarios
#   make simulate-gossip  run 10,000 seeds of the gossip simulator
#   make simulate-jobs  run 5,000 seeds of the job simulator
#   make simulate-consensus  run 50,000 seeds of the Raft simulator
#   make simulate-tasks  run 20,000 seeds of the task simulator
#   make simulate-histories  run 1,000 histories of failed, repeated and overlapping runs
#   make compare-sql  compare 20,000 generated queries with DuckDB
#   make verify    check the Raft log with porcupine (Go) and stateright (Rust), and plan fields
#   make check     format, lint, types, layers
#   make docs      generate the reference and build the manual in build/site
#   make dist      build and check the sdist and the wheel, and run the README from each
#   make bench     run the comparisons with other systems
#   make fuzz      fuzz the parsers of untrusted input
#   make fmt       format the code and apply lint fixes
#
# The tests run on all cores; PYTEST_ARGS="-n0" takes one.
# PYTHON picks the interpreter, VENV the folder of the environments, PYTEST_ARGS what to test:
#   make test PYTHON=python3.13 PYTEST_ARGS="tests/cluster -x"
# SEEDS and JOBS say what to simulate, in how many processes:
#   make simulate SEEDS="50000 60000" JOBS=4

VENV ?= .venv
BUILD ?= build
DIST ?= dist
PYTEST_ARGS ?=
# What a wheel can lack shows where the package is imported, exported, started and documented, and
# where it reads a file of its own. Here the long ones run, too.
WHEEL_TESTS := tests/test_wheel.py tests/test_imports.py \
    tests/test_exports.py tests/test_documents.py tests/test_examples.py \
    tests/cli/test_main.py tests/cli/commands/test_shuffle.py tests/admin/test_dashboard.py
WHEEL_PYTEST_ARGS ?= -m "" $(WHEEL_TESTS)
# For PYTEST_ARGS after `make test-wheel`, which has run all of these. Some tests of the documents
# need the sources.
AFTER_WHEEL := $(patsubst %,--ignore=%,$(filter-out tests/test_documents.py,$(WHEEL_TESTS)))
# `make test` checks the pins of the dev and demo environments.
PINNED_ENVIRONMENTS ?= tpc clusters interop
NEWEST_PYTHON ?= python3.15
FABRIC_TESTS ?= tests/arrow tests/net tests/node tests/partition tests/shuffle tests/wire \
    tests/test_blocking.py tests/test_type_aliases.py --ignore=tests/partition/test_buckets.py
BENCH_ARGS ?=
LOWEST_EXTRAS := avro azure delta etcd iceberg kafka objects postgres sql testing uvloop
# Between them, these use what each lower bound in pyproject.toml is for.
LOWEST_TESTS := tests/io tests/partition/test_hashing.py tests/partition/test_buckets.py \
    tests/partition/test_hash_encodings.py \
    tests/partition/test_gather.py tests/arrow/test_codec.py tests/compute/test_query_inspection.py \
    tests/dependencies/test_parser_texts.py tests/dependencies/test_xxhash.py \
    tests/admin/test_metrics.py tests/wire/test_control.py \
    tests/security/test_datagram_seal.py tests/security/test_certificate_authority.py \
    tests/testing/test_network.py tests/net/test_tcp.py tests/cluster/etcd/test_client.py \
    tests/flow/kafka/test_connectors.py tests/flow/staging tests/storage/cloud
# The first seed, and the first one not to run.
SEEDS ?= 0 50000
RESTART_SEEDS ?= 0 300
ROLE_SEEDS ?= 0 10000
DISAGREEMENT_SEEDS ?= 0 5000
ABANDONED_SEEDS ?= 0 500
OUTAGE_SEEDS ?= 0 1000
BUDGET_SEEDS ?= 0 300
FETCH_SEEDS ?= 0 5000
GOSSIP_SEEDS ?= 0 10000
JOB_SEEDS ?= 0 5000
CONSENSUS_SEEDS ?= 0 50000
TASK_SEEDS ?= 0 20000
HISTORY_SEEDS ?= 0 1000
SQL_SEEDS ?= 0 20000
JOBS ?= 2
# Seconds for each target; more of its options in FUZZ_ARGS.
FUZZ_SECONDS ?= 60
FUZZ_ARGS ?=

# Tests and benchmarks start hundreds of processes. Where bytecode is not written, each compiles all
# that it imports, which takes as long as the rest of its start.
unexport PYTHONDONTWRITEBYTECODE
export PYTHONPYCACHEPREFIX := $(abspath $(VENV))/bytecode

DEV := $(VENV)/dev/bin
DEMO := $(VENV)/demo/bin
BENCH := $(VENV)/bench/bin
FUZZ := $(VENV)/fuzz/bin
WHEEL := $(VENV)/wheel/bin
DEMO_DIR := $(BUILD)/demo
WHEEL_DIR := $(BUILD)/wheel

.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
.PHONY: help demo test test-slow test-wheel test-clusters test-tpc test-interop test-release \
    test-pins test-lowest test-newest-python test-latest test-install nightly simulate \
    simulate-gossip simulate-jobs simulate-consensus simulate-tasks simulate-histories compare-sql \
    verify check docs dist bench fuzz fmt requirements clean

help:
	@sed -n 's/^#   //p' Makefile

# --- environments ------------------------------------------------------------------------

# The first interpreter that is new enough, unless PYTHON names one.
define find_python
for python in $(or $(PYTHON),python3 python3.14 python3.13 python3.12 python3.11); do \
    if "$$python" -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null; \
    then break; fi; \
    python=; \
done; \
if [ -z "$$python" ]; then \
    echo "Laminar needs Python 3.11 or newer, and found none as $(or $(PYTHON),python3 or python3.N)." >&2; \
    echo "Install one, or name it: make PYTHON=/path/to/python3.11 ..." >&2; \
    exit 1; \
fi
endef

# A pinned installation resolves nothing, so no release of a dependency can change or break it.
# Without --no-deps, pip resolves the extras of pinned packages again. An isolated build downloads
# the newest build tools, so requirements/build.txt is installed first. Nothing here notices a
# missing pin: tests/pins.py does.
PINNED := --no-deps --no-build-isolation --require-hashes
PIP_INSTALL := python -m pip install --quiet --disable-pip-version-check

# $(1): the environment's name. Recreated whenever its requirements change. Python compiles what is
# imported when it is; compiling everything takes longer than the rest of the installation. Only the
# demo's first run is not to wait for it.
define make_venv
@$(find_python); \
echo "Making the environment $(VENV)/$(1) with $$($$python --version)"; \
"$$python" -m venv --clear $(VENV)/$(1)
@$(VENV)/$(1)/bin/$(PIP_INSTALL) --no-compile $(PINNED) -r requirements/build.txt
@$(VENV)/$(1)/bin/$(PIP_INSTALL) --use-pep517 $(if $(filter demo,$(1)),,--no-compile) \
    $(PINNED) -r requirements/$(1).txt
endef

# .installed follows the requirements; .ready also the project's own metadata.
.PRECIOUS: $(VENV)/%/.installed $(VENV)/%/.ready

# Has all packages of the dev environment but the project itself, of which pip leaves a .pth file
# there: Python heeds those of an environment's own folder only.
$(VENV)/wheel/.installed: $(VENV)/dev/.installed
	@$(DEV)/python -m venv --clear $(VENV)/wheel
	@packages='import site; print(site.getsitepackages()[0])'; \
	$(DEV)/python -c "$$packages" > "$$($(WHEEL)/python -c "$$packages")/dev.pth"
	@touch $@

# pip needs minutes for these large ones, and uv seconds.
$(patsubst %,$(VENV)/%/.installed,tpc clusters interop dist): $(VENV)/%/.installed: requirements/%.txt \
    requirements/build.txt | $(VENV)/dev/.installed
	@$(DEV)/python -m venv --clear $(VENV)/$*
	@$(DEV)/uv pip install --quiet --python $(VENV)/$*/bin/python $(PINNED) -r requirements/build.txt
	@$(DEV)/uv pip install --quiet --python $(VENV)/$*/bin/python $(PINNED) -r $<
	@touch $@

$(VENV)/%/.installed: requirements/%.txt requirements/build.txt
	$(call make_venv,$*)
	@touch $@

$(VENV)/%/.ready: $(VENV)/%/.installed pyproject.toml
	@$(VENV)/$*/bin/$(PIP_INSTALL) --no-deps --no-build-isolation --editable .
	@touch $@

# --- demo --------------------------------------------------------------------------------

$(DEMO_DIR)/lineitem.parquet: | $(VENV)/demo/.ready
	@mkdir -p $(DEMO_DIR)
	@echo "Generating TPC-H lineitem at scale factor 1"
	@$(DEMO)/tpchgen-cli parquet --scale-factor 1 --tables lineitem --overwrite \
	    --output-dir $(DEMO_DIR)

demo: $(VENV)/demo/.ready $(DEMO_DIR)/lineitem.parquet
	$(DEMO)/laminar shuffle $(DEMO_DIR)/lineitem.parquet --by l_orderkey \
	    --out $(DEMO_DIR)/out --partitions 16 --workers 2 --overwrite
	$(DEMO)/python examples/verify_repartition.py $(DEMO_DIR)/lineitem.parquet \
	    $(DEMO_DIR)/out --by l_orderkey

# --- test --------------------------------------------------------------------------------

# Test durations vary widely, so idle workers steal tests.
PYTEST := python -m pytest -n logical --dist worksteal

# Compiles the tests and their imports in one process; otherwise each of pytest's workers would.
# The tests themselves report any error of the collection.
$(VENV)/dev/.compiled: $(VENV)/dev/.ready
	@echo "Compiling the tests"
	@$(DEV)/python -m pytest --collect-only >/dev/null || true
	@touch $@

test: $(VENV)/dev/.compiled
	$(DEV)/$(PYTEST) -m "not (slow or nightly or interop or tpc)" $(PYTEST_ARGS)

test-slow: $(VENV)/dev/.compiled
	$(DEV)/$(PYTEST) -m "slow and not (nightly or interop or tpc)" $(PYTEST_ARGS)

# The tests and what they run are copied away first: beside the source tree they would import that.
test-wheel: $(VENV)/dev/.ready $(VENV)/wheel/.installed
	@rm -rf $(WHEEL_DIR)
	$(DEV)/python -m build --wheel --no-isolation --outdir $(WHEEL_DIR) .
	$(WHEEL)/$(PIP_INSTALL) --no-deps --force-reinstall $(WHEEL_DIR)/*.whl
	$(WHEEL)/python -m pip check
	@set -eu; \
	bin="$$(cd $(WHEEL) && pwd)"; \
	outside="$$(mktemp -d)"; \
	trap 'rm -rf "$$outside"' EXIT; \
	cp -R tests examples benchmarks fuzz docs *.md pyproject.toml "$$outside"; \
	cd "$$outside"; \
	LAMINAR_TEST_WHEEL=1 "$$bin"/$(PYTEST) $(WHEEL_PYTEST_ARGS)

# Ray and Dask are heavy, so they have an environment of their own. Tests share its clusters.
# Ray queries cloud metadata addresses, so it runs in a network namespace without a route.
# Only tests that are skipped without this environment run here: `make test` has the others.
test-clusters: $(VENV)/clusters/.ready
	$(VENV)/clusters/bin/python -m benchmarks.namespace \
	    $(VENV)/clusters/bin/python -m pytest -m "skipif and not (nightly or interop)" \
	    tests/hosting tests/dependencies/test_dask_index.py $(PYTEST_ARGS)

test-tpc: $(VENV)/dev/.ready $(VENV)/tpc/.installed
	TPC_PYTHON=$(abspath $(VENV))/tpc/bin/python $(DEV)/$(PYTEST) -m tpc tests/query $(PYTEST_ARGS)

# Needs Java 17 and Maven; the summary names any server that is missing. The tests of credentials
# run in a network namespace without a route.
test-interop: $(VENV)/interop/.ready
	$(VENV)/interop/bin/python -m pytest -n 2 --dist loadfile -m "interop and not nightly" \
	    --timeout 400 tests/interop tests/compat $(PYTEST_ARGS)
	$(VENV)/interop/bin/python -m benchmarks.namespace $(VENV)/interop/bin/$(PYTEST) \
	    -m "interop and not nightly" tests/inputs tests/histories tests/flow/staging $(PYTEST_ARGS)

test-release: $(VENV)/dev/.ready
	$(DEV)/$(PYTEST) -m nightly tests/compat/test_documented_programs.py $(PYTEST_ARGS)

test-pins: $(VENV)/dev/.ready $(PINNED_ENVIRONMENTS:%=$(VENV)/%/.installed)
	$(DEV)/python -m tests.pins $(PINNED_ENVIRONMENTS:%=$(VENV)/%)

# Not pinned: the lower bounds in pyproject.toml are what this tests.
test-lowest: $(VENV)/dev/.ready
	$(DEV)/python -m venv --clear --without-pip $(VENV)/lowest
	$(DEV)/uv pip install --quiet --python $(VENV)/lowest/bin/python --resolution lowest-direct \
	    --requirements pyproject.toml $(LOWEST_EXTRAS:%=--extra %)
	$(VENV)/lowest/bin/python -m tests.lowest_versions
	$(DEV)/uv pip freeze --quiet --python $(VENV)/lowest/bin/python > $(VENV)/lowest/versions.txt
	$(DEV)/uv pip install --quiet --python $(VENV)/lowest/bin/python \
	    --requirements requirements/lowest.in --constraints $(VENV)/lowest/versions.txt
	PYTHONPATH=$(CURDIR) $(VENV)/lowest/bin/$(PYTEST) $(LOWEST_TESTS) $(PYTEST_ARGS)

# Not pinned, because a new Python needs new wheels. The fabric has no extra but these; only
# test_buckets.py needs another. Hypothesis misreads the reference counts of a new Python.
test-newest-python: $(VENV)/dev/.ready
	@command -v $(NEWEST_PYTHON) >/dev/null || { \
	    echo "Found no $(NEWEST_PYTHON): install it, or name it with NEWEST_PYTHON=/path/to/python" >&2; \
	    exit 1; }
	$(NEWEST_PYTHON) -m venv --clear --without-pip $(VENV)/newest
	$(DEV)/uv pip install --quiet --python $(VENV)/newest/bin/python \
	    --editable ".[etcd,testing,uvloop]" hypothesis pandas pytest pytest-timeout pytest-xdist
	$(VENV)/newest/bin/$(PYTEST) -W "ignore:It looks like:hypothesis.errors.HypothesisWarning" \
	    $(FABRIC_TESTS) $(PYTEST_ARGS)

# Not pinned either: what a fresh installation gets today.
test-latest: $(VENV)/dev/.ready
	$(DEV)/python -m venv --clear --without-pip $(VENV)/latest
	$(DEV)/uv pip install --quiet --python $(VENV)/latest/bin/python --upgrade \
	    --editable ".[testing]" --requirements requirements/dev.in
	$(VENV)/latest/bin/$(PYTEST) $(PYTEST_ARGS)

# Installs the last commit, with the newest dependencies.
test-install: $(VENV)/dev/.ready
	$(DEV)/$(PYTEST) -m nightly tests/test_install.py $(PYTEST_ARGS)

# --- nightly -----------------------------------------------------------------------------

nightly: $(VENV)/dev/.ready
	$(DEV)/$(PYTEST) -m "nightly and not interop" $(PYTEST_ARGS)
	$(DEV)/$(PYTEST) --every-loop $(PYTEST_ARGS)
	HYPOTHESIS_PROFILE=explore $(DEV)/$(PYTEST) -m hypothesis --timeout 3600 $(PYTEST_ARGS)
	@$(MAKE) test-latest test-lowest test-tpc dist
	@$(MAKE) test-clusters PYTEST_ARGS="-m nightly"
	@$(MAKE) test-interop PYTEST_ARGS="-m interop --every-loop"
	@$(MAKE) simulate simulate-gossip simulate-jobs simulate-consensus simulate-tasks compare-sql
	@$(MAKE) simulate-histories

simulate: $(VENV)/dev/.ready
	$(DEV)/python -m tests.simulation $(SEEDS) --jobs $(JOBS)
	$(DEV)/python -m tests.simulation $(RESTART_SEEDS) --jobs $(JOBS) --scenario restarts
	$(DEV)/python -m tests.simulation $(ROLE_SEEDS) --jobs $(JOBS) --scenario roles
	$(DEV)/python -m tests.simulation $(DISAGREEMENT_SEEDS) --jobs $(JOBS) --scenario disagreements
	$(DEV)/python -m tests.simulation $(ABANDONED_SEEDS) --jobs $(JOBS) --scenario abandoned
	$(DEV)/python -m tests.simulation $(OUTAGE_SEEDS) --jobs $(JOBS) --scenario outages
	$(DEV)/python -m tests.simulation $(BUDGET_SEEDS) --jobs $(JOBS) --scenario budgets
	$(DEV)/python -m tests.simulation $(FETCH_SEEDS) --jobs $(JOBS) --scenario fetches

simulate-gossip: $(VENV)/dev/.ready
	$(DEV)/python -m tests.gossip_simulation $(GOSSIP_SEEDS) --jobs $(JOBS)

simulate-jobs: $(VENV)/dev/.ready
	$(DEV)/python -m tests.job_simulation $(JOB_SEEDS) --jobs $(JOBS)
	$(DEV)/python -m tests.job_simulation $(JOB_SEEDS) --jobs $(JOBS) --engines

simulate-consensus: $(VENV)/dev/.ready
	$(DEV)/python -m tests.consensus_simulation $(CONSENSUS_SEEDS) --jobs $(JOBS)

simulate-tasks: $(VENV)/dev/.ready
	$(DEV)/python -m tests.task_simulation $(TASK_SEEDS) --jobs $(JOBS)

# Needs minio and PostgreSQL. The cloud SDKs run in a network namespace without a route.
simulate-histories: $(VENV)/dev/.ready
	$(DEV)/python -m benchmarks.namespace \
	    $(DEV)/python -m tests.histories $(HISTORY_SEEDS) --jobs $(JOBS)

compare-sql: $(VENV)/dev/.ready
	$(DEV)/python -m tests.query.generated $(SQL_SEEDS) --jobs $(JOBS)

# Histories by porcupine, and a model by stateright. Where Go or Rust is missing, the end says so.
verify: $(VENV)/dev/.ready
	$(DEV)/python -m pytest -m nightly tests/verify $(PYTEST_ARGS)

# --- check -------------------------------------------------------------------------------

check: $(VENV)/dev/.ready
	$(DEV)/ruff format --check .
	$(DEV)/ruff check .
	$(DEV)/mypy
	$(DEV)/lint-imports

fmt: $(VENV)/dev/.ready
	$(DEV)/ruff check --fix .
	$(DEV)/ruff format .

# --- docs --------------------------------------------------------------------------------

docs: $(VENV)/dev/.ready
	$(DEV)/python -m docs.generate_reference
	$(DEV)/python -m docs.generate_sql_faults
	$(DEV)/python -m sphinx --quiet --fail-on-warning --fresh-env docs $(BUILD)/site

# --- dist --------------------------------------------------------------------------------

# `build` makes the wheel from the sdist, so a file that the sdist lacks is missed in both.
dist: $(VENV)/dev/.ready $(VENV)/dist/.installed
	@rm -f $(DIST)/laminar_fabric-*
	$(DEV)/python -m build --no-isolation --outdir $(DIST) .
	$(VENV)/dist/bin/twine check --strict $(DIST)/laminar_fabric-*
	LAMINAR_TEST_DIST=$(abspath $(DIST)) $(DEV)/$(PYTEST) tests/test_dist.py

# --- bench -------------------------------------------------------------------------------

# Peers that need other versions of pyarrow, DuckDB or pyspark have environments of their own.
bench: $(VENV)/bench/.ready $(patsubst %,$(VENV)/%/.installed,flink tpc sail daft)
	FLINK_PYTHON=$(VENV)/flink/bin/python TPC_PYTHON=$(VENV)/tpc/bin/python \
	    PYSAIL_PYTHON=$(VENV)/sail/bin/python DAFT_PYTHON=$(VENV)/daft/bin/python \
	    $(BENCH)/python -m benchmarks $(BENCH_ARGS)

# --- fuzz --------------------------------------------------------------------------------

fuzz: $(VENV)/fuzz/.ready
	$(FUZZ)/python -m fuzz --work $(BUILD)/fuzz --seconds $(FUZZ_SECONDS) $(FUZZ_ARGS)

# --- upkeep ------------------------------------------------------------------------------

# Updates every pin: what the package needs (pyproject.toml) and what each task adds.
# `make requirements UPGRADE=` keeps the versions that are pinned already.
UPGRADE ?= --upgrade
COMPILE = $(DEV)/uv pip compile --quiet $(UPGRADE) --universal --python-version 3.11 \
    --generate-hashes --no-header --no-emit-index-url --no-emit-find-links --extra uvloop

requirements: $(VENV)/dev/.ready
	$(COMPILE) pyproject.toml --output-file requirements/runtime.txt
	for name in demo dev interop bench clusters fuzz; do \
	    $(COMPILE) pyproject.toml requirements/$$name.in --constraints requirements/runtime.txt \
	        --output-file requirements/$$name.txt || exit 1; \
	done
	for name in build flink tpc sail daft dist; do \
	    $(filter-out --extra uvloop,$(COMPILE)) requirements/$$name.in \
	        --output-file requirements/$$name.txt || exit 1; \
	done

clean:
	rm -rf $(VENV) $(BUILD)
