package dengine

import (
	"context"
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
	// maximum is one day.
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

// TLS holds the paths of PEM files. They are read again for each connection, so renewed certificates take effect
// automatically.
type TLS struct {
	// CAFile is the CA that issued the servers' certificates. Default: D_ENGINE_TLS_CA. System CAs are not trusted.
	CAFile string
	// CertFile and KeyFile are the client certificate and its private key, for mutual TLS. Default: D_ENGINE_TLS_CERT
	// and D_ENGINE_TLS_KEY.
	CertFile, KeyFile string
	// ServerName is the name expected in every server's certificate, instead of the host of its address. Default:
	// D_ENGINE_TLS_SERVER_NAME.
	ServerName string
}

const defaultCallTimeout = 5 * time.Second
