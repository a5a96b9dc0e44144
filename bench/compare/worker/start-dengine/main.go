// Command start-dengine is the start program of d-engine's Go client: see bench/languages/README.md.
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	dengine "d-engine.example/d-engine.git/go"
)

func main() {
	config, key := dengine.Config{Endpoints: os.Args[1:2]}, os.Args[2]
	if secure := os.Args[3:]; len(secure) > 0 {
		config.TLS.CAFile, config.User, config.Password = secure[0], secure[1], secure[2]
	}
	client, err := dengine.New(config)
	if err == nil {
		_, err = client.Get(context.Background(), key)
	}
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	fmt.Println("ready")
	fmt.Scanln()
}
