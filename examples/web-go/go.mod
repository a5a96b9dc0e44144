module d-engine.example/d-engine.git/examples/web-go

go 1.27

require d-engine.example/d-engine.git/go v0.0.0

replace d-engine.example/d-engine.git/go => ../../go
