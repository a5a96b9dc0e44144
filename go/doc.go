// Package dengine is the Go client for d-engine, a strongly consistent key-value store for coordination.
//
//	client, err := dengine.New(dengine.Config{Endpoints: []string{"127.0.0.1:9081"}})
//	if err != nil {
//		return err
//	}
//	defer client.Close()
//
//	if _, err := client.Put(ctx, "greeting", []byte("hello")); err != nil {
//		return err
//	}
//	answer, err := client.Get(ctx, "greeting")
//	if err != nil {
//		return err
//	}
//	if answer.KV != nil {
//		fmt.Printf("%s\n", answer.KV.Value)
//	}
//
// # Requests
//
// The client discovers the leader, and retries requests that got no response without applying a write twice. Every
// request ends by the deadline of its context or the call timeout, whichever is earlier. A request without a deadline
// therefore still times out after five seconds.
//
// Cancelling the context cancels the request on the server, too, if that is still possible. A method may therefore
// return a moment after its context has ended; its error then reports the outcome.
//
// A missing key is not an error. Neither is a failed comparison in a conditional write or a transaction: check
// Succeeded. To change a value based on its current one, use [Client.Update].
//
// # Errors
//
// Every error of a request is an [*Error]. Compare it using [errors.Is] with a code, such as [ErrUnavailable], or use
// its Outcome, which says whether a write was applied:
//
//	_, err := client.Put(ctx, "greeting", []byte("hello"))
//	if failed, ok := errors.AsType[*dengine.Error](err); ok && failed.Outcome == dengine.Unknown {
//		// Read the key before writing it again.
//	}
package dengine
