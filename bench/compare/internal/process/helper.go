package process

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
)

// Helper is a child process that responds to each JSON request on its standard input with a JSON value on its
// standard output.
type Helper struct {
	*Process
	requests, responses *os.File
	decoder             *json.Decoder
}

// StartHelper runs a helper, which shares the benchmark's standard error.
func StartHelper(command *exec.Cmd) *Helper {
	input, requests, err := os.Pipe()
	Check(err)
	defer input.Close()
	responses, output, err := os.Pipe()
	Check(err)
	defer output.Close()
	command.Stdin, command.Stdout, command.Stderr = input, output, os.Stderr
	return &Helper{Start(command, (*exec.Cmd).Start), requests, responses, json.NewDecoder(responses)}
}

// Call sends a request and waits for the response. It fails the benchmark if the helper exits.
func (h *Helper) Call(request, response any) {
	err := json.NewEncoder(h.requests).Encode(request)
	if err == nil {
		err = h.decoder.Decode(response)
	}
	if err != nil {
		Check(fmt.Errorf("%s did not respond: %w", h.command, err))
	}
}

// Stop kills the helper.
func (h *Helper) Stop() {
	h.Kill()
	h.requests.Close()
	h.responses.Close()
}
