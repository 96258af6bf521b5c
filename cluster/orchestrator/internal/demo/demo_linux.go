package demo

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/imagefile"
	"github.com/clusterparts/clusterparts/internal/site"
)

//go:embed shop.yaml
var manifests string

const failover = 10 * time.Second

type story struct {
	site.Story
	customer customer // uses the gateway of the Desk
}

// Run returns nil if all went as told. It leaves nothing on the machine, also if ctx ends. With stay, the cluster
// runs on until ctx ends.
func Run(ctx context.Context, out io.Writer, stay bool) error {
	s := &story{Story: site.Story{
		Out:     out,
		Program: site.Program{Settings: "failover: " + failover.String()},
		Needs:   []site.Need{{Package: "kubectl", Programs: []string{"kubectl"}}},
	}}
	if stay {
		s.Stay = s.serveDashboard
	}

	return s.Tell(ctx, []site.Chapter{
		{Title: "Three servers and two workers form a cluster", Tell: s.formCluster},
		{Title: "A shop with a database is pushed and applied", Tell: s.deployShop},
		{Title: "It is updated while orders come in", Tell: s.updateShop},
		{Title: "The first server loses its power", Tell: s.loseServer},
		{Title: "A worker loses its power", Tell: s.loseWorker},
	})
}

func (s *story) awaitStatus(ctx context.Context, pattern string) error {
	return site.RepeatUntilNil(ctx, func(ctx context.Context) error {
		_, err := s.Desk.Run(ctx, nil, "orchestrator status | grep -E '"+pattern+"'")
		return err
	})
}

func (s *story) formCluster(ctx context.Context) error {
	for i, name := range []string{"server1", "server2", "server3", "worker1", "worker2"} {
		m, err := s.Boot(name)
		if err != nil {
			return err
		}

		if i == 0 {
			fmt.Fprintln(s.Out, "server1# orchestrator up")
			_, _, err = m.StartNode(ctx, "orchestrator up")
		} else {
			first, role := s.Machines["server1"], name[:len(name)-1]
			fmt.Fprintf(s.Out, "%s# ORCHESTRATOR_TOKEN=<a %s's token> orchestrator join %s\n", name, role, first.Addr)
			_, err = m.Join(ctx, first, role)
		}

		if err != nil {
			return err
		}
	}

	s.Desk = s.Machines["server2"]
	s.Desk.Env = append(s.Desk.Env, "KUBECONFIG="+s.Desk.Kubeconfig())
	s.customer.client = http.Client{
		Timeout: failover,
		Transport: &http.Transport{DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return s.Site.Outside.DialContext(ctx, network, s.Desk.Addr.String()+":80")
		}},
	}

	if err := s.awaitStatus(ctx, "Voting servers: 3"); err != nil {
		return err
	}

	return s.Enter(ctx, nil, "orchestrator status", "kubectl label node worker1 worker2 tier=web")
}

func (s *story) pushShop(ctx context.Context, version string) error {
	files := imagefile.Layer{}
	if err := files.AddProgram(shopProgram[1:], s.Program.Path); err != nil {
		return err
	}

	archive, err := imagefile.Image{
		Entrypoint: []string{shopProgram},
		Env:        []string{"VERSION=" + version, "GODEBUG=netdns=go"},
		Layers:     []imagefile.Layer{files},
	}.Archive()
	if err != nil {
		return err
	}

	return s.Enter(ctx, archive, "orchestrator image push - shop:"+version)
}

const (
	listPods = "kubectl get pods " +
		"-o custom-columns=NAME:.metadata.name,NODE:.spec.nodeName,IMAGE:.spec.containers..image"
	awaitWeb   = "kubectl rollout status deployment/web"
	nodesOfWeb = "kubectl get pods -l app=web -o jsonpath={..nodeName}"
)

func (s *story) deployShop(ctx context.Context) error {
	if err := s.pushShop(ctx, "1"); err != nil {
		return err
	}

	err := s.Enter(ctx, strings.NewReader(manifests), "kubectl apply -f -",
		"kubectl rollout status statefulset/database", awaitWeb, listPods)
	if err != nil {
		return err
	}

	if err := site.RepeatUntilNil(ctx, s.customer.order); err != nil {
		return err
	}

	return s.verifyShop(ctx, "1")
}

func (s *story) verifyShop(ctx context.Context, version string) error {
	if err := s.customer.order(ctx); err != nil {
		return fmt.Errorf("ordering from the shop: %w", err)
	}
	if err := s.customer.verifyOrders(ctx, version); err != nil {
		return fmt.Errorf("verifying the orders: %w", err)
	}

	fmt.Fprintf(s.Out,
		"ok: version %s answers at http://shop.example.com, and its database has all %d confirmed orders\n",
		version, len(s.customer.confirmed))
	return nil
}

// underLoad has the customer order for as long as an event lasts.
func (s *story) underLoad(ctx context.Context, ordersMayFail bool, event func() error) (err error) {
	done, began := make(chan struct{}), time.Now()
	go func() {
		defer close(done)
		err = event()
	}()

	sent, failures := s.customer.orderUntil(ctx, done)
	fmt.Fprintf(s.Out, "In those %.0f s, %d of %d orders failed.\n", time.Since(began).Seconds(), len(failures), sent)
	if err != nil {
		return err
	} else if len(failures) > 0 && !ordersMayFail {
		return failures[0]
	}

	return s.verifyShop(ctx, "2")
}

func (s *story) updateShop(ctx context.Context) error {
	if err := s.pushShop(ctx, "2"); err != nil {
		return err
	}
	return s.underLoad(ctx, false, func() error {
		return s.Enter(ctx, nil, "kubectl set image deployment/web web=registry.cluster.local/shop:2",
			awaitWeb, listPods)
	})
}

// cutPower returns when the node's state matches a pattern.
func (s *story) cutPower(ctx context.Context, name, state string) error {
	if err := s.Machines[name].CutPower(); err != nil {
		return fmt.Errorf("cutting the power of %s: %w", name, err)
	}
	if err := s.awaitStatus(ctx, name+" .*"+state); err != nil {
		return fmt.Errorf("waiting until the cluster misses %s: %w", name, err)
	}

	return nil
}

func (s *story) loseServer(ctx context.Context) error {
	return s.underLoad(ctx, false, func() error {
		if err := s.cutPower(ctx, "server1", "(Down|Lost)"); err != nil {
			return err
		}
		return s.Enter(ctx, nil, "kubectl scale deployment/web --replicas=5", awaitWeb, "orchestrator status")
	})
}

// loseWorker lets orders fail: the gateway cannot repeat a POST that it has sent to a machine that never answers.
func (s *story) loseWorker(ctx context.Context) error {
	nodes, err := s.Desk.Run(ctx, nil, nodesOfWeb)
	victim, _, _ := strings.Cut(nodes, " ")
	if err != nil || s.Machines[victim] == nil {
		return errors.Join(err, fmt.Errorf("the shop's pods are on %q", nodes))
	}

	fmt.Fprintf(s.Out, "%s has %d of the shop's pods. Orders that go there are lost until the cluster notices.\n",
		victim, strings.Count(nodes, victim))
	return s.underLoad(ctx, true, func() error {
		if err := s.cutPower(ctx, victim, "Lost"); err != nil {
			return err
		}
		return s.Enter(ctx, nil, awaitWeb, listPods, "orchestrator status")
	})
}
