// A replica of an application with gocron, for tests/external/adapters.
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
	kind, client := os.Args[1], must(dengine.New(dengine.Config{}))
	skew, _ := time.ParseDuration(os.Getenv("FAKETIME") + "s")
	clock := skewedClock{clockwork.NewRealClock(), skew}
	var scheduler gocron.Scheduler
	if kind == "elector" {
		elector := denginecron.NewElector(client.Election("gocron"), dengine.WithHolderTTL(4*time.Second))
		scheduler = must(gocron.NewScheduler(gocron.WithDistributedElector(elector)))
		must(scheduler.NewJob(gocron.DurationJob(100*time.Millisecond), gocron.NewTask(func() { fmt.Println("leads") })))
	} else {
		period := must(time.ParseDuration(os.Getenv("JOB_PERIOD") + "s"))
		options := []dengine.ClaimOption{dengine.WithHolderTTL(period / 3)}
		locker := &denginecron.Locker{Client: client, Options: options, Clock: clock}
		schedule := gocron.CronJob(fmt.Sprintf("*/%v * * * * *", period.Seconds()), true)
		if kind == "duration" {
			schedule = gocron.DurationJob(period)
		}
		scheduler = must(locker.NewScheduler())
		if os.Args[len(os.Args)-1] == "stock" {
			scheduler = must(gocron.NewScheduler())
		}
		fmt.Println("loaded")
		must(fmt.Scanln())
		for job := range 6 {
			must(scheduler.NewJob(schedule, gocron.NewTask(func() {
				fmt.Println("run", job, float64(clock.Now().UnixMilli())/1000)
				if job == 0 {
					must(fmt.Scanln())
				}
			}), gocron.WithName(fmt.Sprint(kind, "/", job))))
		}
	}
	scheduler.Start()
	fmt.Println("ready", clock.Now().Unix())
	select {}
}
