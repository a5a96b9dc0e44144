module d-engine.example/d-engine.git/examples/dns-go

go 1.27

require (
	d-engine.example/d-engine.git/go v0.0.0
	github.com/miekg/dns v1.1.76
)

require (
	golang.org/x/net v0.65.0 // indirect
	golang.org/x/sys v0.51.0 // indirect
)

replace d-engine.example/d-engine.git/go => ../../go
