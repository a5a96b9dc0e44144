# What the Makefiles of the examples share. Each names the PROGRAMS it needs.

CACHE_DIR := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/d-engine
# Relative, because make would split the checkout's path at a space.
DEBUG_DIR := $(or $(CARGO_TARGET_DIR),../../target)/debug
BINARIES ?= $(DEBUG_DIR)
# The tools that `scripts/xtask setup` installs, such as Go, come first. Debian has haproxy in /usr/sbin, which is not in the
# PATH of ordinary users. In the project's tests, xtask has chosen the programs already.
ifndef XTASK_CHECKOUT
export PATH := $(CACHE_DIR)/tools/bin:$(PATH):/usr/sbin
endif

# The PROGRAMS that cargo builds. Programs that BINARIES or a variable of their own names elsewhere are used as they
# are. So are all programs in a copy of an example, which has no sources: that is how the tests run examples.
built = $(if $(wildcard ../../scripts/xtask),$(filter $(DEBUG_DIR)/%,$(PROGRAMS)))

# $(call setup,postgres): installs the missing tools for that purpose, except in a copy of an example.
setup = $(if $(wildcard ../../scripts/xtask),../../scripts/xtask setup $(1))

# `build: needs-curl` installs Debian's package of that name if the program is missing.
needs-%:
	@command -v $* >/dev/null || ../../scripts/install-packages $*

.PHONY: build
# Always runs cargo, which knows what is out of date.
build:
	@$(if $(filter-out $(wildcard $(built)),$(built)),../../scripts/xtask setup demo)
	@$(if $(built),../../scripts/xtask binaries $(notdir $(built)))
	@for program in $(PROGRAMS); do command -v $$program >/dev/null || { echo "cannot find $$program"; exit 1; }; done

# $(call runs,data/pid1): whether that process runs, in this folder: after a restart of the machine, another process may
# have its id.
runs = [ /proc/$$(cat $(1) 2>/dev/null)/cwd -ef . ]

# $(call start,agent 1,data/n1/pid,>>data/n1/log,agent --config n1.toml): starts a program in the background, unless it
# runs already.
start = if $(call runs,$(2)); then echo "$(1) runs already"; \
    else : $(3); nohup $(4) $(3) 2>&1 </dev/null & echo $$! >$(2); fi

# $(call end,data/pid1): ends that process, if it runs, and waits for it.
end = $(call runs,$(1)) && pid=$$(cat $(1)) && kill $$pid && { timeout 30 tail --pid=$$pid -f /dev/null || kill -9 $$pid; }

# $(call stop,agent): ends the processes whose ids are in data/n1/pid, data/pid1 or run/n1.pid, and so on.
define stop
for n in 1 2 3; do for file in data/n$$n/pid data/pid$$n run/n$$n.pid; do \
    [ -f $$file ] || continue; \
    $(call end,$$file) && echo "$(1) $$n stopped"; \
    rm -f $$file; \
done; done
endef
