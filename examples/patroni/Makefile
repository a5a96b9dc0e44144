# Runs two PostgreSQL servers managed by Patroni, and the d-engine server by which it elects the primary, on this
# machine. Data and logs stay in ./data until `make clean`.

PROGRAMS = $(D_ENGINE)
include ../common.mk
D_ENGINE ?= $(BINARIES)/d-engine
PATRONI := $(CACHE_DIR)/tools/patroni/bin/patroni
PSQL ?= psql
STORE := 127.0.0.1:9881

# PostgreSQL refuses to run as root. The user that it runs as instead may still read files in root's own directories.
ifeq ($(shell id -u),0)
AS_POSTGRES := setpriv --reuid postgres --regid postgres --init-groups --inh-caps +dac_read_search --ambient-caps +dac_read_search
endif

.DEFAULT_GOAL := start
.PHONY: setup start start-store primary kill-primary stop clean $(foreach n,1 2,start-patroni$(n))

build: needs-curl setup
setup:
	@$(call setup,patroni)

start: start-store start-patroni1 start-patroni2
	@$(MAKE) --no-print-directory primary

start-store: build
	@mkdir -p data
	@$(call start,the store,data/pid3,>>data/log3,$(D_ENGINE) server --node-id 3 --listen-address $(STORE) \
	    --initial-cluster 3=$(STORE) --data-dir data/store)

start-patroni1 start-patroni2: start-patroni%: build
	@mkdir -p data/postgres$* && [ -z "$(AS_POSTGRES)" ] || chown postgres data/postgres$*
	@$(call start,patroni$*,data/pid$*,>>data/log$*,env \
	    PATRONI_NAME=postgres$* PATRONI_RESTAPI_LISTEN=127.0.0.1:561$* PATRONI_RESTAPI_CONNECT_ADDRESS=127.0.0.1:561$* \
	    PATRONI_POSTGRESQL_LISTEN=127.0.0.1:560$* PATRONI_POSTGRESQL_CONNECT_ADDRESS=127.0.0.1:560$* \
	    PATRONI_POSTGRESQL_DATA_DIR="$(CURDIR)"/data/postgres$*/data PATRONI_POSTGRESQL_PGPASS="$(CURDIR)"/data/postgres$*/pgpass \
	    PATRONI_POSTGRESQL_BIN_DIR=$$(pg_config --bindir 2>/dev/null) HOME="$(CURDIR)"/data/postgres$* \
	    $(AS_POSTGRES) $(PATRONI) patroni.yml)

# Waits until there is a primary, and Patroni has recorded that the standby has everything that the primary
# acknowledges: only such a standby takes over. With ALONE=1 the primary is enough.
primary:
	@for attempt in $$(seq 180); do \
	    [ "$(ALONE)" = 1 ] || curl -s http://127.0.0.1:5611/cluster http://127.0.0.1:5612/cluster | \
	        grep -q '"role": *"sync_standby"' || { sleep 1; continue; }; \
	    for n in 1 2; do \
	        [ "$$($(PSQL) -XAtq -h 127.0.0.1 -p 560$$n -U postgres -c 'SELECT NOT pg_is_in_recovery()' 2>/dev/null)" = t ] && \
	            { echo "postgres$$n is the primary, at 127.0.0.1:560$$n"; exit 0; }; \
	    done; sleep 1; \
	done; echo "no primary, see data/log*"; exit 1

# kill -9 for Patroni and its PostgreSQL, without a shutdown.
kill-primary:
	@for n in 1 2; do \
	    [ "$$($(PSQL) -XAtq -h 127.0.0.1 -p 560$$n -U postgres -c 'SELECT pg_is_in_recovery()' 2>/dev/null)" = f ] || continue; \
	    kill -9 $$(cat data/pid$$n) $$(head -n 1 data/postgres$$n/data/postmaster.pid); rm data/pid$$n; \
	    echo "postgres$$n is killed"; \
	done

stop:
	@$(call stop,process)

clean: stop
	@rm -rf data
