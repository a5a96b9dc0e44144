# Three agents and a PostgreSQL pair on this machine. Data and logs stay in ./data until `make clean`.

PROGRAMS = $(AGENT)
include ../common.mk
AGENT ?= $(BINARIES)/control-plane
PSQL ?= psql
AGENTS := 1 2 3

.DEFAULT_GOAL := start-cluster
.PHONY: setup start-cluster stop-cluster clean primary
.PHONY: $(AGENTS:%=start-agent%) $(AGENTS:%=kill-agent%)

build: setup
setup:
	@$(call setup,postgres)

$(AGENTS:%=start-agent%): start-agent%: build
	@mkdir -p data/n$*
	@$(call start,agent $*,data/n$*/pid,>>data/n$*/log,$(AGENT) --config config/n$*.toml --postgres data/n$*/postgres)
	@echo "agent $* writes to data/n$*/log"

# kill -9: the agent's PostgreSQL ends with it.
$(AGENTS:%=kill-agent%): kill-agent%:
	@$(call runs,data/n$*/pid) && kill -9 $$(cat data/n$*/pid) && rm data/n$*/pid && echo "agent $* killed"

start-cluster: $(AGENTS:%=start-agent%)
	@$(MAKE) --no-print-directory primary

# Waits for a primary, and says which it is.
primary:
	@for attempt in $$(seq 60); do for n in 1 2; do \
	    [ "$$($(PSQL) -XAtq -h 127.0.0.1 -p 550$$n -U postgres -c 'SELECT pg_is_in_recovery()' 2>/dev/null)" = f ] && \
	        { echo "agent $$n keeps the primary, at 127.0.0.1:550$$n"; exit 0; }; \
	done; sleep 1; done; echo "no primary, see data/*/log"; exit 1

stop-cluster:
	@$(call stop,agent)

clean: stop-cluster
	@rm -rf data
