module d-engine.example/d-engine.git/go

go 1.27
