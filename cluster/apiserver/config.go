package apiserver

import (
	"cmp"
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
	// Network is what Listen is on, and where webhooks with a URL are. Default: the operating system's.
	Network clusterparts.Network

	// Authenticate knows users beside those of certificates and service accounts. It is asked for each request without one of these,
	// concurrently, and returns nil if it does not know the request's credentials. Its error refuses the request. Default: none.
	Authenticate func(*http.Request) (*User, error)

	// Logger gets the failures of requests and controllers. Default: that of the node.
	Logger *slog.Logger
}

// User is who makes a request. The members of the group "system:masters" may do anything, and all others what their roles permit.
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
	if cfg.Network == nil {
		cfg.Network = clusterparts.SystemNetwork{}
	}
	return errs.Err()
}
