// A replica of an application with gocron, for tests/adapters.
package main

import (
	"fmt"
	"os"
	"time"

	dengine "d-engine.example/d-engine.git/go"
	"d-engine.example/d-engine.git/go/denginecron"
	"github.com/go-co-op/gocron/v2"
	"github.com/jonboulle/clockwork"
)

// Go reads the time without the C library, so libfaketime has no effect on it.
type skewedClock struct {
	clockwork.Clock
	skew time.Duration
}

func (c skewedClock) Now() time.Time { return c.Clock.Now().Add(c.skew) }

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	kind, client := os.Args[1], must(dengine.New(dengine.Config{CallTimeout: time.Minute}))
	skew, _ := time.ParseDuration(os.Getenv("FAKETIME") + "s")
	clock := skewedClock{clockwork.NewRealClock(), skew}
	var scheduler gocron.Scheduler
	if kind == "elector" {
		elector := denginecron.NewElector(client.Election("gocron"), dengine.WithHolderTTL(4*time.Second))
		scheduler = must(gocron.NewScheduler(gocron.WithDistributedElector(elector)))
		must(scheduler.NewJob(gocron.DurationJob(100*time.Millisecond), gocron.NewTask(func() { fmt.Println("leads") })))
	} else {
		options := []dengine.ClaimOption{dengine.WithHolderTTL(4 * time.Second)}
		locker := &denginecron.Locker{Client: client, Options: options, Clock: clock}
		schedule := gocron.CronJob("*/10 * * * * *", true)
		if kind == "duration" {
			schedule = gocron.DurationJob(10 * time.Second)
		}
		scheduler = must(locker.NewScheduler())
		must(scheduler.NewJob(schedule, gocron.NewTask(func() {
			fmt.Println("run", locker.Run(kind).Record.Scheduled.Unix())
			must(fmt.Scanln())
		}), gocron.WithName(kind)))
	}
	scheduler.Start()
	fmt.Println("ready", clock.Now().Unix())
	select {}
}
