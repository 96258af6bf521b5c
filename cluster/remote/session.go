package remote

import (
	"cmp"
	"context"
	"fmt"
	"net"

	"github.com/clusterparts/clusterparts/cluster/internal/wire/podexec"
	"github.com/clusterparts/clusterparts/cluster/session"
)

// Session returns the session of the pod with the given key, as cluster.Node.Session does. Each call of the session
// needs permission to write the pod's row. Package session lists the errors.
func (c *Client) Session(podKey string) *session.Session {
	return podexec.NewSession(podexec.Dialer{UntilClosed: c.untilClosed, Dial: c.askForSession}, podKey)
}

func (c *Client) askForSession(ctx context.Context, podKey, container, _ string) (net.Conn, error) {
	conn, err := c.askAboutPod(ctx, podKey, podexec.SessionRequest, func(cluster string) any {
		return podexec.Target{Cluster: cluster, Pod: podKey, Container: container}
	})
	if err != nil {
		return nil, fmt.Errorf("remote: asking for a session in %s: %w", podKey, cmp.Or(context.Cause(ctx), err))
	}

	return conn, nil
}
