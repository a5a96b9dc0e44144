package dengine

import (
	"context"
	"fmt"
	"log/slog"
	"time"
)

// Config configures a client. The zero value is valid: unset fields are read from the same environment variables as the
// CLI uses, or else take their defaults.
type Config struct {
	// Endpoints are the nodes for the initial connection, each host:port. One reachable node is enough, because the
	// client discovers the others. The default is the comma-separated list in D_ENGINE_ENDPOINTS, or else
	// 127.0.0.1:9081.
	Endpoints []string
	// OnlyEndpoints restricts the client to the Endpoints. Use it behind a tunnel, a forwarded port or a load balancer.
	// If false, D_ENGINE_ONLY_ENDPOINTS applies.
	OnlyEndpoints bool
	// CallTimeout is the timeout of every request whose context has no earlier deadline. Zero means 5 seconds, and the
	// maximum is one day. [Client.WithTimeout] changes it for some requests.
	CallTimeout time.Duration
	// ConnectTimeout is the timeout of one connection attempt. Zero means 20 seconds.
	ConnectTimeout time.Duration
	// Consistency is the consistency level of reads without [WithConsistency]. Zero means the server's default.
	Consistency Consistency
	// MonotonicReads keeps reads from returning older state than this client has already seen, whichever node responds.
	MonotonicReads bool
	// FollowRestore lets registrations, caches and new requests continue on a cluster that was restored from a backup.
	// Locks and leases are still lost, and plain watches and requests in flight fail with ErrWrongCluster.
	FollowRestore bool
	// TLS configures TLS. If any of its fields is set, all connections use TLS.
	TLS TLS
	// User is the user to authenticate as when authentication is enabled. Default: D_ENGINE_USER.
	User string
	// Password is the user's password. By default, it is read from the file D_ENGINE_PASSWORD_FILE or from
	// D_ENGINE_PASSWORD.
	Password string
	// PasswordFile is the path of a file with the password, instead of Password. It is read each time that the client
	// authenticates, so a rotated password takes effect automatically.
	PasswordFile string
	// Logger receives the client's log: warnings, such as a lost lock or an unreachable cluster, and at the level Info
	// events such as a new leader. If nil, warnings go to [slog.Default]. To turn them off, use [slog.DiscardHandler].
	Logger *slog.Logger
	// Span returns the span of a request's context. The spans of the servers become its children. It is called for
	// every request, possibly concurrently. If nil, requests are not part of the application's traces. With
	// go.opentelemetry.io/otel/trace:
	//
	//	Span: func(ctx context.Context) dengine.Span {
	//		span := trace.SpanContextFromContext(ctx)
	//		return dengine.Span{TraceID: span.TraceID(), SpanID: span.SpanID(), Flags: byte(span.TraceFlags())}
	//	},
	Span func(context.Context) Span `json:"-" yaml:"-"`
}

// TLS holds certificates and a key, each as the path of a PEM file or as PEM text. Files are read again for each connection,
// so renewed certificates take effect automatically.
type TLS struct {
	// CAFile is the CA that issued the servers' certificates. Default: D_ENGINE_TLS_CA. System CAs are not trusted.
	CAFile string
	// CertFile and KeyFile are the client certificate and its private key, for mutual TLS. Default: D_ENGINE_TLS_CERT
	// and D_ENGINE_TLS_KEY.
	CertFile, KeyFile string
	// CAPEM, CertPEM and KeyPEM are PEM text, such as from a secret store, each instead of its file. Nil means unset. Empty
	// text, such as from an unset variable, is rejected with ErrInvalidArgument.
	CAPEM, CertPEM, KeyPEM []byte
	// ServerName is the name expected in every server's certificate, instead of the host of its address. Default:
	// D_ENGINE_TLS_SERVER_NAME.
	ServerName string
}

const defaultCallTimeout = 5 * time.Second

// What is printed in place of a secret.
const redacted = "[redacted]"

// Format prints the configuration without its password and its private key.
func (c Config) Format(state fmt.State, verb rune) {
	if c.Password != "" {
		c.Password = redacted
	}
	type plainConfig Config
	fmt.Fprintf(state, fmt.FormatString(state, verb), plainConfig(c))
}

// Format prints the TLS configuration without its private key.
func (t TLS) Format(state fmt.State, verb rune) {
	if t.KeyPEM != nil {
		t.KeyPEM = []byte(redacted)
	}
	type plainTLS TLS
	fmt.Fprintf(state, fmt.FormatString(state, verb), plainTLS(t))
}

// The message ClientOptions, which the library validates.
func (c Config) encode(environment environmentUse) []byte {
	var passwordFile *string
	if c.PasswordFile != "" {
		passwordFile = &c.PasswordFile
	}
	const withoutSession = false
	// A timeout below 0 is the default, as 0 is.
	return appendClientOptions(nil, c.Endpoints, c.OnlyEndpoints,
		milliseconds(max(c.CallTimeout, 0)), milliseconds(max(c.ConnectTimeout, 0)),
		c.TLS.CAFile, c.TLS.CertFile, c.TLS.KeyFile,
		unlessNil(c.TLS.CAPEM), unlessNil(c.TLS.CertPEM), unlessNil(c.TLS.KeyPEM), c.TLS.ServerName,
		c.User, c.Password, passwordFile,
		uint64(c.Consistency), withoutSession, c.MonotonicReads, c.FollowRestore, nil, nil, environment == ignoreEnvironment)
}

func unlessNil(text []byte) *[]byte {
	if text == nil {
		return nil
	}
	return &text
}
