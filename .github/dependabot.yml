# Each group is one pull request. Before merging one, read what has changed in the libraries that serve requests.
# The Swift packages and the Helm charts have no external dependencies. Dependabot sees neither the tools that are
# pinned in xtask/src nor the container image of the workflows.
version: 2
updates:
  - package-ecosystem: cargo
    # The workspaces, through which Dependabot finds every crate.
    directories: ["/", "/bindings/uniffi/generate", "/tests/fuzz", "/xtask"]
    schedule: { interval: weekly }
    # Indirect dependencies, such as h2, serve requests too.
    allow:
      - dependency-type: all
    groups:
      openraft: { patterns: ["openraft*"] }
      rust: { patterns: ["*"], exclude-patterns: ["openraft*"] }
    ignore:
      # The CLI uses its tokenizer, which has no stable interface.
      - dependency-name: "minijinja*"
        update-types: ["version-update:semver-major", "version-update:semver-minor"]
      # Must match the JSON format of the toolchain's rustdoc.
      - dependency-name: public-api

  - package-ecosystem: gomod
    directories: ["/bench/**/*", "/examples/**/*", "/go", "/go/**/*", "/tests/*", "/tests/external/etcd"]
    schedule: { interval: weekly }
    groups:
      # etcd's tests expect their own version in ETCD_VERSION, in server/src/config/etcd.rs.
      etcd: { patterns: ["go.etcd.io/*"] }
      go: { patterns: ["*"], exclude-patterns: ["go.etcd.io/*"] }
    ignore:
      - dependency-name: "d-engine.example/*"
      # The benchmarks build etcd with the versions that etcd requires.
      - dependency-name: go.uber.org/zap
      - dependency-name: google.golang.org/grpc

  - package-ecosystem: gomod
    directory: /tests/external/kubernetes
    schedule: { interval: weekly }
    # Kubernetes selects all other versions. Its pull request needs the `replace` directives updated by hand.
    allow:
      - dependency-name: k8s.io/kubernetes

  - package-ecosystem: npm
    directories: ["/", "/**/*"]
    schedule: { interval: weekly }
    groups:
      node: { patterns: ["*"] }
    ignore:
      # Follows the oldest supported version of Node.js.
      - dependency-name: "@types/node"
        update-types: ["version-update:semver-major"]

  - package-ecosystem: pip
    # Dependabot also reads the direct subdirectories, such as python/tests. A wider glob would make it parse test
    # data in .txt files as requirements.
    directories: ["/bench/languages/*", "/examples/*", "/python"]
    schedule: { interval: weekly }
    groups:
      python: { patterns: ["*"] }

  - package-ecosystem: maven
    directories: ["/**/*"]
    schedule: { interval: weekly }
    groups:
      jvm: { patterns: ["*"] }
    ignore:
      - dependency-name: "example.dengine:*"
      # The client must run with the version that Spring Boot 4.0 selects.
      - dependency-name: "org.jetbrains.kotlinx:kotlinx-coroutines-*"
      # Dependabot would also replace the oldest supported version, which kotlin/pom.xml downloads for a test.
      - dependency-name: "net.java.dev.jna:jna"
      # The benchmarks run ZooKeeper with the versions in its parent POM.
      - dependency-name: "io.dropwizard.metrics:metrics-core"
      - dependency-name: "org.xerial.snappy:snappy-java"

  - package-ecosystem: github-actions
    directories: ["/", "/.github/actions/*"]
    schedule: { interval: weekly }
    groups:
      actions: { patterns: ["*"] }

  - package-ecosystem: docker
    directory: /deploy/container
    schedule: { interval: weekly }
