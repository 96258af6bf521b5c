package client_test

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

func refuseWhileClosed(ctx context.Context, s *raftstore.Store) error {
	if _, err := s.Get(ctx, "closed", raftstore.Local()); !errors.Is(err, raftstore.ErrNotFound) {
		return errors.Join(errors.New("we are closed"), err)
	}
	return nil
}

func TestLocalBackupSaysWhyItCannotCheckTheClient(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		must(l.Node("n0").Put(l.ctx, "k", nil))
		for _, name := range l.Names() {
			l.Crash(name)
		}
		l.Restart("n0")

		_, err := l.openClient(client.Config{OnlyServers: true}, "n0").BackupLocal(l.within(time.Minute), io.Discard)
		if !errors.Is(err, raftstore.ErrDenied) || !strings.Contains(err.Error(), "back up its directory") {
			t.Error(err)
		}
	}, raftstoretest.Configure(func(cfg *raftstore.Config) { cfg.CheckClients = refuseWhileClosed }))
}

// Each call begins at a node that has not heard yet that clients are shut out.
func TestCheckHoldsOnANodeThatLags(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		const addr = "10.77.0.2:7000" // of the second host
		node := must(raftstore.Open(raftstore.Config{
			Name:         "checked",
			Dir:          "data",
			FS:           disk.New(),
			Network:      l.Network("checked"),
			Listen:       addr,
			Join:         []string{l.Addr("n0")},
			Learner:      true,
			CheckClients: refuseWhileClosed,
		}))
		defer node.Close()

		l.Cut("app", "n0")
		c := l.openClient(client.Config{Servers: []string{addr}})
		must(c.Put(l.ctx, "k", []byte("public")))
		l.Delay("n0", "checked", 50*time.Millisecond)

		for name, call := range map[string]func() error{
			"Put":    func() error { return errorOf(c.Put(l.ctx, "k", nil)) },
			"Get":    func() error { return errorOf(c.Get(l.ctx, "k")) },
			"Query":  func() error { return errorOf(c.Query(l.ctx, raftstore.Query{})) },
			"Count":  func() error { return errorOf(c.Count(l.ctx, raftstore.Range{})) },
			"Backup": func() error { return errorOf(c.Backup(l.ctx, io.Discard)) },
			"History": func() error {
				for batch, err := range c.History(l.ctx, raftstore.Range{}, node.Revision()+1) {
					if err != nil || len(batch.Changes) > 0 {
						return err
					}
				}
				return nil
			},
			"Watch": func() error {
				for event, err := range c.Watch(l.ctx, raftstore.Range{}) {
					if err != nil || event.Op == clusterparts.Put {
						return err
					}
				}
				return nil
			},
		} {
			closedAt := must(l.Any().Put(l.ctx, "closed", nil))
			err := call()
			if !errors.Is(err, raftstore.ErrDenied) || !strings.Contains(err.Error(), "we are closed") ||
				l.Any().Revision() != closedAt {
				l.Errorf("%s: %v", name, err)
			}
			must(node.Delete(l.ctx, "closed"))
			must(c.Get(l.ctx, "k"))
		}

		l.Kill("n0")
		l.check(errorOf(c.Get(l.within(time.Second), "k", raftstore.Local())))
	})
}
