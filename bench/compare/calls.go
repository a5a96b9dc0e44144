package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"d-engine/bench/compare/internal/client"
	"d-engine/bench/compare/internal/process"
)

// Measures a Go client like the programs in bench/languages, against the servers in D_ENGINE_ENDPOINTS or ETCD_ENDPOINTS.
// Like them, it times no single request, which would add to the client's CPU time.
func measureCalls(arguments []string) error {
	errUsage := errors.New("usage: compare calls d-engine|etcd put|get IN_FLIGHT SECONDS")
	if len(arguments) != 4 {
		return errUsage
	}
	variable := map[string]string{dEngine: "D_ENGINE_ENDPOINTS", etcd: "ETCD_ENDPOINTS"}[arguments[0]]
	inFlight, inFlightErr := strconv.Atoi(arguments[2])
	seconds, secondsErr := strconv.Atoi(arguments[3])
	if variable == "" || !slices.Contains([]string{"put", "get"}, arguments[1]) || inFlightErr != nil || secondsErr != nil {
		return errUsage
	}
	if os.Getenv(variable) == "" {
		return fmt.Errorf("%s must name the servers", variable)
	}
	c, err := client.Target{API: client.API(arguments[0]), Endpoints: strings.Split(os.Getenv(variable), ",")}.Connect()
	if err != nil {
		return err
	}
	// A context that can be cancelled, like most.
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	send, value := requests[arguments[1]], []byte(strings.Repeat("x", 100))
	if err := c.Put(ctx, "calls/0", value); err != nil {
		return err
	}
	began, cpu := time.Now(), process.OwnCPUTime()
	var calls atomic.Int64
	together(inFlight, func(caller int) {
		key, made := fmt.Sprintf("calls/%d", caller), int64(0)
		for ; time.Since(began) < time.Duration(seconds)*time.Second; made++ {
			process.Check(send(ctx, c, key, value))
		}
		calls.Add(made)
	})
	made := float64(calls.Load())
	_, err = fmt.Printf("%.0f calls/s, %.2f us CPU a call\n", made/time.Since(began).Seconds(), inMicroseconds(process.OwnCPUTime()-cpu)/made)
	return err
}
