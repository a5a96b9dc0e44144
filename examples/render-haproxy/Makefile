# Runs three registered instances of a web server, and HAProxy in front with a configuration from `d-engine render`. Logs
# stay in this directory until `make clean`.

PROGRAMS = $(D_ENGINE)
include ../common.mk
D_ENGINE ?= $(BINARIES)/d-engine
CLIENT = $(D_ENGINE) --endpoints 127.0.0.1:9081

.DEFAULT_GOAL := start
.PHONY: start stop clean
INSTANCES := 1 2 3
# $(call run,name,command): starts a command in the background.
run = $(call start,$(1),run/$(1).pid,>>logs/$(1).out,$(2))
# $(call await,url): waits until it responds with 200.
await = curl --silent --fail --output /dev/null --retry 600 --retry-all-errors --retry-delay 1 --retry-max-time 60 $(1)

start: needs-curl needs-haproxy needs-python3 build
	@[ ! -d run ] || { echo "it runs already, or make clean"; exit 1; }
	@mkdir -p logs run
	@$(call run,d-engine,$(D_ENGINE) server --dev --monitoring-address 127.0.0.1:9181)
	@$(call await,http://127.0.0.1:9181/ready)
	@for n in $(INSTANCES); do \
	    $(call run,web$$n,$(CLIENT) register services/web/web$$n 127.0.0.1:808$$n \
	        --check-http http://127.0.0.1:808$$n/ -- python3 web.py web$$n 127.0.0.1 808$$n); \
	done
	@$(call run,render,$(CLIENT) render haproxy.cfg.j2 run/haproxy.cfg --prefix services/web/ --prefix config/web/ \
	    --check 'haproxy -c -q -f "$$D_ENGINE_FILE"' --reload ./reload)
	@$(call await,http://127.0.0.1:8080/)
	@echo "HAProxy listens on http://127.0.0.1:8080/"

# render first, or it would start HAProxy again.
stop:
	@for name in render haproxy $(INSTANCES:%=web%) d-engine; do \
	    [ -f run/$$name.pid ] || continue; \
	    $(call end,run/$$name.pid); \
	    rm -f run/$$name.pid; \
	done
	@rm -rf run

clean: stop
	@rm -rf logs
