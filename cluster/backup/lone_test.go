package backup_test

import (
	"context"
	"errors"
	"os"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/backup"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// openWithRunner opens a node that may run processes, on a network that it takes for a real one.
func (s *site) openWithRunner(name, token string) (*cluster.Node, error) {
	cfg := s.config(name)
	cfg.Token = token
	cfg.Network = struct{ clusterparts.Network }{cfg.Network}
	cfg.Run = func(context.Context, cluster.Running) error { return nil }

	n, err := cluster.Open(cfg)
	if err != nil {
		return nil, err
	}

	s.nodes[name] = n
	return n, n.WaitReady(s.ctx())
}

func TestLoneNodeKeepsTheCredentialsThatItMadeByDefault(t *testing.T) {
	scale.Gate(t)

	atSite(t, func(s *site) {
		n1, err := s.openWithRunner("n1", "")
		s.check(err)
		s.putSecret(n1)
		tokens := map[string]string{"w1": s.token(n1, cluster.WorkerRole), "w2": s.token(n1, cluster.WorkerRole)}
		saved := s.backUp(n1)
		s.close("n1")

		s.check(os.RemoveAll(s.path("n1", "store")))
		_, err = s.restore("n1", saved, backup.RestoreOptions{})
		s.check(err)
		n1, err = s.openWithRunner("n1", "")
		s.check(err)
		s.expectSecret(n1)
		s.open("w1", tokens["w1"], "n1")
		s.close("w1", "n1")

		_, err = s.restore("new", saved, backup.RestoreOptions{Key: s.keyOf("n1")})
		s.check(err)
		_, err = s.openWithRunner("new", "")
		if fault, ok := errors.AsType[*clusterparts.FieldError](err); !ok || fault.Path != "Token" {
			t.Fatalf("a new machine without a token: %v", err)
		}

		restored, err := s.openWithRunner("new", cluster.NewCluster)
		s.check(err)
		s.expectSecret(restored)
		s.open("w2", tokens["w2"], "new")
	})
}
