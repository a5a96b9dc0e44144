# Runs three replicas of an application of which one is active, each with an agent, and HAProxy in front. Data and logs
# stay in this directory until `make clean`.

PROGRAMS = $(D_ENGINE) $(LEAD)
include ../common.mk
D_ENGINE ?= $(BINARIES)/d-engine
LEAD ?= $(BINARIES)/d-engine-lead

.DEFAULT_GOAL := start
.PHONY: start stop clean
REPLICAS := 1 2 3
# $(call run,name,command): starts a command in the background.
run = $(call start,$(1),run/$(1).pid,>>logs/$(1).out,$(2))
# $(call await,url): waits until it answers 200.
await = curl --silent --fail --output /dev/null --retry 600 --retry-all-errors --retry-delay 0 --retry-max-time 60 $(1)

start: needs-curl needs-haproxy needs-python3 build
	@[ ! -d run ] || { echo "it runs already, or make clean"; exit 1; }
	@mkdir -p logs run $(REPLICAS:%=data/replica%)
	@$(call run,d-engine,$(D_ENGINE) server --dev --monitoring-address 127.0.0.1:9181)
	@$(call await,http://127.0.0.1:9181/ready)
	@for n in $(REPLICAS); do \
	    $(call run,replica$$n,python3 -m http.server --bind 127.0.0.1 --directory data/replica$$n 808$$n); \
	    $(call run,agent$$n,$(LEAD) agent elections/example 127.0.0.1:808$$n --endpoints 127.0.0.1:9081 \
	        --check-http http://127.0.0.1:808$$n/ --listen 127.0.0.1:928$$n --hook "./hook data/replica$$n"); \
	done
	@$(call run,haproxy,haproxy -db -f haproxy.cfg)
	@$(call await,http://127.0.0.1:8080/role)
	@echo "the active replica listens on http://127.0.0.1:8080/role"

# The agents first: each hands leadership over to the next.
stop:
	@for name in haproxy $(REPLICAS:%=agent%) $(REPLICAS:%=replica%) d-engine; do \
	    [ -f run/$$name.pid ] || continue; \
	    $(call end,run/$$name.pid); \
	    rm -f run/$$name.pid; \
	done
	@rm -rf run

clean: stop
	@rm -rf data logs
