package nft

import (
	"context"
	"errors"

	"github.com/clusterparts/clusterparts/internal/conntrack"
)

// AdoptConnections gives a conntrack entry to each TCP connection that has a socket in the Owner's network namespace,
// or in one that a veth connects to it. Call it before a table that filters is created: conntrack only runs while some
// rule needs it, and takes the first packet that it sees of an older connection for the client's.
//
// Other namespaces need CAP_SYS_ADMIN. A failure is only logged, since it is no reason to do without the rules. The
// Owner must have a Conntrack, and watch its host.
func (o *Owner) AdoptConnections(ctx context.Context) {
	if o.host.openErr != nil { // the check of the host reports it
		return
	}

	connections, err := listOpenConnections(o.host.netns)
	err = errors.Join(err, o.Conntrack.AdoptTCP(ctx, withOneDirection(connections)...))
	if err != nil && ctx.Err() == nil {
		o.Log.Warn("connections that are older than the rules may be taken for new ones",
			"by", o.cfg.Component, "error", err)
	}
}

// withOneDirection lists each connection once. Both of its sockets claim to be the client if the server no longer
// listens. The lower port is then taken for the server's, since clients get high ones.
func withOneDirection(connections []conntrack.Tuple) (unique []conntrack.Tuple) {
	listed := map[conntrack.Tuple]bool{}
	for _, c := range connections {
		listed[c] = true
	}

	for c := range listed {
		reverse := conntrack.Tuple{Proto: c.Proto, Src: c.Dst, Dst: c.Src}
		if !listed[reverse] || c.Dst.Port() <= c.Src.Port() {
			unique = append(unique, c)
		}
	}
	return unique
}
