package podstream

import (
	"context"
	"encoding/json"
	"net"

	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/podexec"
	"github.com/clusterparts/clusterparts/cluster/session"
)

// Session implements Node.Session.
func (c *Client) Session(podKey string) *session.Session {
	return c.ClientSession(podKey, func(string) error { return nil })
}

// ClientSession is Session on behalf of a client. mayPut returns nil if the client may write a key of the store.
func (c *Client) ClientSession(podKey string, mayPut func(key string) error) *session.Session {
	dialer := podexec.Dialer{
		UntilClosed: c.cfg.UntilStopped,
		Dial:        c.dialSession,
		Registry:    c.cfg.Registry,
		MayPut:      mayPut,
	}
	return podexec.NewSession(dialer, podKey)
}

func (c *Client) dialSession(ctx context.Context, podKey, name, method string) (net.Conn, error) {
	pod, err := c.findPod(ctx, podKey, true)
	if err != nil {
		return nil, err
	}

	container, err := findContainer(pod, name)
	if err != nil {
		return nil, err
	}

	q := callQuota
	if podexec.FollowsCommand(method) {
		q = streamQuota
	}

	target := podexec.Target{Pod: podKey, Placement: pod.Status.Placement, Container: container.Name}
	conn, err := c.dialInTurn(ctx, pod, method, q, podexec.SessionRequest, target)
	if err != nil {
		return nil, podexec.Unreachable(ctx, err)
	}

	return conn, nil
}

func (s *Server) acceptSession(_ string, args json.RawMessage) (func(context.Context, *peer.Conn) error, error) {
	var to podexec.Target
	if err := s.decodeTarget(args, &to); err != nil {
		return nil, err
	}

	find := func(ctx context.Context) (*session.Session, <-chan struct{}, error) {
		backend, ended, err := s.Pods.Session(ctx, to.Pod, to.Placement, to.Container)
		if err != nil {
			return nil, nil, err
		}
		return session.New(func(string) session.Backend { return backend }), ended, nil
	}

	return func(ctx context.Context, c *peer.Conn) error { return podexec.ServeSession(ctx, c, find) }, nil
}
