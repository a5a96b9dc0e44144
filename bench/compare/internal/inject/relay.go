package inject

import (
	"io"
	"net"
	"slices"
	"time"

	"d-engine/bench/compare/internal/load"
	"d-engine/bench/compare/internal/process"
)

// Each direction of a connection holds at most this many chunks. That allows 250 messages or 64 MiB within one delay, so
// the relay delays a connection without limiting its bandwidth.
const (
	chunksMax     = 256
	chunkBytesMax = 256 << 10
)

const probeInterval = 50 * time.Millisecond

// Forwards each connection to the target, with the delay in both directions.
func relay(listener net.Listener, target string, delay time.Duration) error {
	for {
		incoming, err := listener.Accept()
		if err != nil {
			return err
		}
		outgoing, err := net.Dial("tcp", target)
		if err != nil {
			// The member is down.
			incoming.Close()
			continue
		}
		go forward(outgoing, incoming, delay)
		go forward(incoming, outgoing, delay)
	}
}

// Writes each chunk one delay after it arrived. Chunks wait concurrently, like packets on a long link, so the delay does
// not depend on how a store splits its messages.
func forward(to, from net.Conn, delay time.Duration) {
	type chunk struct {
		due  time.Time
		data []byte
	}
	chunks := make(chan chunk, chunksMax)
	go func() {
		defer close(chunks)
		buffer := make([]byte, chunkBytesMax)
		for {
			size, err := from.Read(buffer)
			if err != nil {
				return
			}
			chunks <- chunk{time.Now().Add(delay), slices.Clone(buffer[:size])}
		}
	}()
	timer, err := load.NewTimer()
	process.Check(err)
	defer timer.Close()
	defer to.Close()
	for chunk := range chunks {
		process.Check(timer.SleepUntil(chunk.due))
		if _, err := to.Write(chunk.data); err != nil {
			// Ends the reader, which ends this loop.
			from.Close()
		}
	}
}

// Keeps measuring the round-trip time to an echo server behind a relay.
func probe(delay time.Duration, roundTrips *samples) error {
	echo, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	go func() {
		if connection, err := echo.Accept(); err == nil {
			_, _ = io.Copy(connection, connection)
		}
	}()
	front, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	go func() { process.Check(relay(front, echo.Addr().String(), delay)) }()
	connection, err := net.Dial("tcp", front.Addr().String())
	if err != nil {
		return err
	}
	for message := make([]byte, 1); ; time.Sleep(probeInterval) {
		sent := time.Now()
		if _, err := connection.Write(message); err != nil {
			return err
		}
		if _, err := connection.Read(message); err != nil {
			return err
		}
		roundTrips.add(time.Since(sent))
	}
}
