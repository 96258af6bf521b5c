package apiserver

import (
	"cmp"
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// Config configures [Open]. All servers of a cluster should have the same, but for Node, Listen and Hosts.
type Config struct {
	// Node is a server, and not a worker. Required.
	Node *cluster.Node
	// Listen is host:port, such as ":6443". Default: there is only [Server.Handler].
	Listen string
	// Hosts are DNS names or IP addresses by which clients reach the server, such as a load balancer's. Its certificate
	// has them, and kubeconfigs name the first. Default: only the node's addresses, loopback, and the service
	// default/kubernetes.
	Hosts []string
	// Network is what Listen is on, and where webhooks with a URL are. Default: the operating system's.
	Network clusterparts.Network

	// Authenticate knows users beside those of certificates and service accounts. It is asked for each request without
	// one of these, concurrently, and returns nil if it does not know the request's credentials. Its error refuses the
	// request. Default: none.
	Authenticate func(*http.Request) (*User, error)
	// Audit gets a line of JSON for each request but health checks and those beyond Limits, without bodies. Writes do
	// not overlap, and requests wait for them. A failure is logged, and refuses nothing. Default: none.
	Audit  io.Writer
	Limits Limits

	// Kinds are the application's tables: see [KindOf]. Default: none.
	Kinds []Kind
	// Rules is cel.Rules. Default: the rules of custom resources and the conditions of webhooks have no effect, and
	// give a warning.
	Rules Rules
	// Admit sees each write and each connection to a pod that a client is authorized for, after the mutating webhooks.
	// It does not see writes from Go or by controllers, such as the pods of sets. Its error refuses the request:
	// *clusterparts.FieldErrors with status 422, and any other with 403. It is called concurrently, and again if the
	// object has changed meanwhile. Default: none.
	Admit func(context.Context, *Admission) error

	// Logger gets the failures of requests and controllers. Default: that of the node.
	Logger *slog.Logger
}

// User is who makes a request. The members of the group "system:masters" may do anything, and all others what their
// roles permit.
type User struct {
	Name   string // required
	UID    string
	Groups []string
	Extra  map[string][]string
}

func (cfg *Config) defaultAndValidate() error {
	errs := validation.FieldErrors{Object: "apiserver.Config"}
	if cfg.Node == nil || cfg.Node.Store == nil {
		errs.Add("Node", "is required, and must be a server")
	} else {
		cfg.Logger = cmp.Or(cfg.Logger, cfg.Node.Config().Logger)
	}

	if _, _, err := net.SplitHostPort(cfg.Listen); cfg.Listen != "" && err != nil {
		errs.Addf("Listen", "is %.80q; must be host:port", cfg.Listen)
	}

	cfg.checkAccess(&errs)
	if cfg.Network == nil {
		cfg.Network = clusterparts.SystemNetwork{}
	}

	return errs.Err()
}
