package denginetest_test

import (
	"errors"
	"os"
	"testing"
	"time"

	dengine "d-engine.example/d-engine.git/go"
	"d-engine.example/d-engine.git/go/denginetest"
)

// Any of them fails the start of a server or the creation of a client.
var variables = []string{"D_ENGINE_TLS_CA", "D_ENGINE_USER", "D_ENGINE_PASSWORD_FILE", "D_ENGINE_ONLY_ENDPOINTS", "D_ENGINE__TLS__CERT_FILE"}

func TestMain(m *testing.M) {
	for _, name := range variables {
		os.Setenv(name, "/nowhere")
	}
	os.Exit(denginetest.Main(m))
}

func TestMainLeadsClientsWithoutAConfigurationToItsCluster(t *testing.T) {
	client, err := dengine.Connect(t.Context(), dengine.Config{CallTimeout: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	client.Close()
}

func TestAClusterAndItsClientsIgnoreTheVariablesOfTheApplication(t *testing.T) {
	for _, name := range variables {
		t.Setenv(name, "/nowhere")
	}
	cluster := denginetest.Start(t)
	cluster.Client(t)
	if _, err := dengine.New(dengine.Config{Endpoints: cluster.Endpoints}); !errors.Is(err, dengine.ErrInvalidArgument) {
		t.Errorf("the application's own client has not read the variables: %v", err)
	}
}
