// Command start-etcd is the start program of etcd's Go client: see bench/languages/README.md.
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func main() {
	config, key := clientv3.Config{Endpoints: os.Args[1:2]}, os.Args[2]
	if secure := os.Args[3:]; len(secure) > 0 {
		tls, err := transport.TLSInfo{TrustedCAFile: secure[0]}.ClientConfig()
		if err != nil {
			log.Fatal(err)
		}
		config.TLS, config.Username, config.Password = tls, secure[1], secure[2]
	}
	client, err := clientv3.New(config)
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
