package demo

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts/cluster/orchestrator/internal/imagefile"
	"github.com/clusterparts/clusterparts/cluster/orchestrator/internal/site"
)

//go:embed shop.yaml
var manifests string

const (
	failover = 10 * time.Second
	patience = 3 * time.Minute // for a chapter; only a hang should need it
)

type story struct {
	out      io.Writer
	program  string
	site     *site.Site
	machines map[string]*site.Machine
	desk     *site.Machine // where the operator types, and whose gateway the customer uses
	customer customer
}

// Run returns nil if all went as told. It leaves nothing on the machine, also if ctx ends.
func Run(ctx context.Context, out io.Writer) (err error) {
	ctx, stop := signal.NotifyContext(ctx, syscall.SIGHUP, syscall.SIGPIPE) // these too must not skip the cleanup
	defer stop()

	if err := checkMachine(); err != nil {
		return err
	}

	began := time.Now()
	s := &story{out: out, machines: map[string]*site.Machine{}}
	s.program, err = os.Executable()
	if err != nil {
		return fmt.Errorf("finding this program: %w", err)
	}

	s.site, err = site.Open("", site.Program{Path: s.program, Settings: "failover: " + failover.String()})
	if err != nil {
		return err
	}

	told := s.tell(ctx, began)
	closed := s.site.Close()
	if err := errors.Join(told, closed); err != nil {
		return err
	}

	fmt.Fprintf(out,
		"\nThe demo has passed in %.0f s, and has removed its machines. \"orchestrator up\" starts a real cluster.\n",
		time.Since(began).Seconds())
	return nil
}

func checkMachine() (err error) {
	if os.Geteuid() != 0 {
		err = errors.New("it needs root, to make its machines")
	}

	for _, need := range [][]string{
		{"runc or crun", "runc", "crun"},
		{"kubectl", "kubectl"},
		{"util-linux", "unshare"},
		{"mount", "mount"},
		{"ldd", "ldd"},
	} {
		if !slices.ContainsFunc(need[1:], func(name string) bool { _, err := exec.LookPath(name); return err == nil }) {
			err = errors.Join(err, fmt.Errorf("install %s: %s is not in PATH", need[0], need[1]))
		}
	}

	return err
}

func (s *story) tell(ctx context.Context, began time.Time) error {
	for _, chapter := range []struct {
		title string
		tell  func(context.Context) error
	}{
		{"Three servers and two workers form a cluster", s.formCluster},
		{"A shop with a database is pushed and applied", s.deployShop},
		{"It is updated while orders come in", s.updateShop},
		{"The first server loses its power", s.loseServer},
		{"A worker loses its power", s.loseWorker},
	} {
		fmt.Fprintf(s.out, "\n== %s (at %.0f s)\n", chapter.title, time.Since(began).Seconds())
		ctx, cancel := context.WithTimeout(ctx, patience)
		err := chapter.tell(ctx)
		interrupted := errors.Is(ctx.Err(), context.Canceled)
		cancel()

		if interrupted {
			return errors.New("interrupted")
		} else if err != nil {
			s.printLogs()
			return err
		}
	}

	return nil
}

func (s *story) printLogs() {
	for name, m := range s.machines {
		text, _ := os.ReadFile(m.Log) // it may not have started
		fmt.Fprintf(s.out, "\n-- the end of the log of %s\n%s", name, text[max(len(text)-2000, 0):])
	}
}

// enter shows and runs commands, up to the first that fails.
func (s *story) enter(ctx context.Context, in io.Reader, commands ...string) error {
	for _, command := range commands {
		fmt.Fprintf(s.out, "%s# %s\n", s.desk.Name, command)
		said, err := s.desk.Run(ctx, in, command)
		if err != nil {
			return err
		}

		for line := range strings.Lines(said + "\n") {
			if !strings.HasPrefix(line, "Waiting for") {
				fmt.Fprint(s.out, "    ", line)
			}
		}
	}

	return nil
}

func repeatUntilNil(ctx context.Context, try func(context.Context) error) (last error) {
	for ; ; time.Sleep(250 * time.Millisecond) {
		err := try(ctx)
		if err == nil {
			return nil
		} else if ctx.Err() != nil {
			return errors.Join(last, ctx.Err())
		}
		last = err
	}
}

func (s *story) awaitStatus(ctx context.Context, pattern string) error {
	return repeatUntilNil(ctx, func(ctx context.Context) error {
		_, err := s.desk.Run(ctx, nil, "orchestrator status | grep -E '"+pattern+"'")
		return err
	})
}

func (s *story) formCluster(ctx context.Context) error {
	for i, name := range []string{"server1", "server2", "server3", "worker1", "worker2"} {
		m, err := s.site.Boot(name)
		if err != nil {
			return err
		}

		s.machines[name] = m
		if i == 0 {
			fmt.Fprintln(s.out, "server1# orchestrator up")
			_, _, err = m.StartNode(ctx, "orchestrator up")
		} else {
			first, role := s.machines["server1"], name[:len(name)-1]
			fmt.Fprintf(s.out, "%s# ORCHESTRATOR_TOKEN=<a %s's token> orchestrator join %s\n", name, role, first.Addr)
			_, err = m.Join(ctx, first, role)
		}

		if err != nil {
			return err
		}
	}

	s.desk = s.machines["server2"]
	s.desk.Env = append(s.desk.Env, "KUBECONFIG="+s.desk.Kubeconfig())
	s.customer.client = http.Client{
		Timeout: failover,
		Transport: &http.Transport{DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return s.site.Outside.DialContext(ctx, network, s.desk.Addr.String()+":80")
		}},
	}

	if err := s.awaitStatus(ctx, "Voting servers: 3"); err != nil {
		return err
	}

	return s.enter(ctx, nil, "orchestrator status", "kubectl label node worker1 worker2 tier=web")
}

func (s *story) pushShop(ctx context.Context, version string) error {
	files := imagefile.Layer{}
	if err := files.AddProgram(shopProgram[1:], s.program); err != nil {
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

	return s.enter(ctx, archive, "orchestrator image push - shop:"+version)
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

	err := s.enter(ctx, strings.NewReader(manifests), "kubectl apply -f -",
		"kubectl rollout status statefulset/database", awaitWeb, listPods)
	if err != nil {
		return err
	}

	if err := repeatUntilNil(ctx, s.customer.order); err != nil {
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

	fmt.Fprintf(s.out,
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
	fmt.Fprintf(s.out, "In those %.0f s, %d of %d orders failed.\n", time.Since(began).Seconds(), len(failures), sent)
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
		return s.enter(ctx, nil, "kubectl set image deployment/web web=registry.cluster.local/shop:2",
			awaitWeb, listPods)
	})
}

// cutPower returns when the node's state matches a pattern.
func (s *story) cutPower(ctx context.Context, name, state string) error {
	if err := s.machines[name].CutPower(); err != nil {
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
		return s.enter(ctx, nil, "kubectl scale deployment/web --replicas=5", awaitWeb, "orchestrator status")
	})
}

// loseWorker lets orders fail: the gateway cannot repeat a POST that it has sent to a machine that never answers.
func (s *story) loseWorker(ctx context.Context) error {
	nodes, err := s.desk.Run(ctx, nil, nodesOfWeb)
	victim, _, _ := strings.Cut(nodes, " ")
	if err != nil || s.machines[victim] == nil {
		return errors.Join(err, fmt.Errorf("the shop's pods are on %q", nodes))
	}

	fmt.Fprintf(s.out, "%s has %d of the shop's pods. Orders that go there are lost until the cluster notices.\n",
		victim, strings.Count(nodes, victim))
	return s.underLoad(ctx, true, func() error {
		if err := s.cutPower(ctx, victim, "Lost"); err != nil {
			return err
		}
		return s.enter(ctx, nil, awaitWeb, listPods, "orchestrator status")
	})
}
