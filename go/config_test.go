package dengine_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	dengine "d-engine.example/d-engine.git/go"
)

func TestEmptyOrConflictingCredentialsAreRejected(t *testing.T) {
	failWith(t, dengine.ErrInvalidArgument,
		errOf(dengine.New(dengine.Config{TLS: dengine.TLS{CAPEM: []byte("")}})),
		errOf(dengine.New(dengine.Config{TLS: dengine.TLS{CAPEM: []byte("text"), CAFile: "ca.pem"}})),
		errOf(dengine.New(dengine.Config{User: "ada", Password: "secret", PasswordFile: "password"})),
	)
}

func TestAPrintedConfigHasNoSecrets(t *testing.T) {
	const secret = "hunter2"
	config := dengine.Config{User: "ada", Password: secret, TLS: dengine.TLS{KeyPEM: []byte(secret)}}
	other := dengine.Config{User: "ada", Password: "other", TLS: dengine.TLS{KeyPEM: []byte("other")}}
	for _, verb := range []string{"%v", "%+v", "%#v", "%s"} {
		if printed := fmt.Sprintf(verb, &config); printed != fmt.Sprintf(verb, other) || !strings.Contains(printed, "ada") {
			t.Errorf("%s prints %s", verb, printed)
		}
	}
}

func TestWithTimeoutReplacesTheCallTimeout(t *testing.T) {
	hasty := open(t, dengine.Config{CallTimeout: time.Millisecond}).Namespace("with-timeout/")
	patient := hasty.WithTimeout(math.MaxInt64)
	succeeds(t, patient.Close())
	next := put(t, patient, "key", "old").Header.Revision + 1
	read := make(chan error)
	go func() { read <- errOf(patient.Get(t.Context(), "key", dengine.WithMinRevision(next))) }()
	// The read outlasts several timeouts of its parent.
	for range 10 {
		if errOf(hasty.WithTimeout(0).Get(t.Context(), "key", dengine.WithMinRevision(next))) == nil {
			t.Fatal("a future revision was read")
		}
	}
	put(t, open(t, dengine.Config{}), "with-timeout/key", "new")
	succeeds(t, <-read)
	if found, err := patient.Get(t.Context(), "key"); err != nil || string(found.KV.Value) != "new" {
		t.Errorf("got %v, %v", found, err)
	}
}

// Either the context or the library notices the deadline first.
func TestAReadThatTimesOutIsRetryable(t *testing.T) {
	client := openSilent(t, dengine.Config{})
	var failed *dengine.Error
	for timeout := range 10 {
		ctx, cancel := context.WithTimeout(t.Context(), time.Duration(timeout)*time.Millisecond)
		if err := errOf(client.Get(ctx, "key")); !errors.As(err, &failed) || !failed.Retryable {
			t.Errorf("got %#v", err)
		}
		cancel()
	}
	if err := errOf(client.LockNow(t.Context(), "")); !errors.As(err, &failed) || failed.Retryable {
		t.Errorf("got %#v", err)
	}
}
