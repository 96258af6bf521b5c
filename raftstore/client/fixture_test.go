package client_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func TestMain(m *testing.M) { leak.Main(m) }

// lab is a cluster in virtual time.
type lab struct {
	*testing.T
	*raftstoretest.Cluster
	ctx context.Context
}

func inLab(t *testing.T, nodes int, test func(*lab), opts ...raftstoretest.Option) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
		defer cancel()
		test(&lab{t, raftstoretest.New(t, nodes, opts...), ctx})
	})
}

// openClient starts a client on the host "app" that knows the named nodes.
func (l *lab) openClient(cfg client.Config, seeds ...string) *client.Client {
	l.Helper()
	for _, name := range seeds {
		cfg.Servers = append(cfg.Servers, l.Addr(name))
	}

	cfg.Network = l.Network("app")
	c, err := client.Open(cfg)
	if err != nil {
		l.Fatal(err)
	}
	l.Cleanup(func() { c.Close() })

	return c
}

// connectTo returns a client that one node serves, and that knows the others.
func (l *lab) connectTo(name string) *client.Client {
	l.Helper()
	c := l.openClient(client.Config{}, name)
	l.check(c.WaitReady(l.ctx))
	return c
}

func (l *lab) followerName() string { return l.Follower().Stats().Name }
func (l *lab) leaderName() string   { return l.Leader().Stats().Name }

func (l *lab) othersThan(name string) (others []string) {
	for _, other := range l.Names() {
		if other != name {
			others = append(others, other)
		}
	}
	return others
}

func (l *lab) check(err error) {
	l.Helper()
	if err != nil {
		l.Fatal(err)
	}
}

func (l *lab) expectError(what string, err error, wanted ...error) {
	l.Helper()
	for _, want := range wanted {
		if !errors.Is(err, want) {
			l.Errorf("%s: got %v, want %v", what, err, want)
		}
	}
}

func (l *lab) within(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(l.ctx, d)
	l.Cleanup(cancel)
	return ctx
}

func errorOf[T any](_ T, err error) error { return err }

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
