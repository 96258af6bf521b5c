package scenarios

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/remote"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
)

// runForClients echoes on its port, in commands and to who attaches.
func runForClients(ctx context.Context, r cluster.Running) error {
	r.MeasureWith(func() runner.Usage { return runner.Usage{Memory: 42} })
	r.Agent.Started(func(ctx context.Context, e runner.Exec) error {
		if e.Command[0] == "hang" {
			<-ctx.Done()
			return ctx.Err()
		}
		fmt.Fprint(e.Stderr, r.Status.Node)
		_, err := io.Copy(e.Stdout, e.Stdin)
		return errors.Join(err, exitCode(3))
	})

	r.Agent.AttachWith(func(ctx context.Context, e runner.Exec) error {
		_, err := io.Copy(e.Stdout, e.Stdin)
		select {
		case size := <-e.Resize:
			fmt.Fprint(e.Stdout, e.TTY, size)
		case <-ctx.Done():
		}
		return err
	})

	l, err := r.Listen("")
	for err == nil {
		var c io.ReadWriteCloser
		c, err = l.Accept()
		if err == nil {
			go func() { _, _ = io.Copy(c, c); c.Close() }()
		}
	}

	return err
}

// withClients runs three nodes and a pod "a/p" on n2. Clients reach only n1: "admin" may do all, "dev" write the pods
// of the namespace a, and "viewer" read them.
func withClients(t *testing.T, test func(s *site, admin, dev, viewer *remote.Client)) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		defer cancel()

		s := &site{
			simulation: &simulation{t: t, ctx: ctx},
			dir:        dir,
			network:    memnet.New(memnet.Config{}),
			authority:  must(certs.NewAuthority("ca", 48*time.Hour))(t),
			nodes:      map[string]*cluster.Node{},
		}
		defer time.Sleep(2 * time.Minute) // the timers of raft and memberlist run out
		defer s.network.Close()

		tlsOf := func(name string) *tls.Config {
			s.certify(name, 24*time.Hour)
			return must(raftstore.LoadTLS(s.path(name+".crt"), s.path(name+".key"), s.path("ca.crt"), nil))(t)
		}

		permissions := raftstore.Permissions{
			{Name: "admin", Write: []string{""}, ClientOnly: true},
			{Name: "dev", Write: []string{"/cluster/pods/a/"}, ClientOnly: true},
			{Name: "viewer", Read: []string{"/cluster/pods/a/"}, ClientOnly: true},
		}
		for _, name := range siteNodes {
			permissions = append(permissions, raftstore.Permission{Name: name, Write: []string{""}})
			s.join = append(s.join, s.network.Host(name).Addr().String()+":7000")
		}

		for i, name := range siteNodes {
			s.nodes[name] = must(cluster.Open(cluster.Config{
				Name:            name,
				Dir:             s.path(name),
				Listen:          s.join[i],
				Join:            s.join,
				BootstrapExpect: 3,
				TLS:             tlsOf(name),
				Run:             runForClients,
				Network:         s.network.Host(name),
				Tune: func(p *cluster.Parts) {
					p.Proxy, p.DNS, p.Pressure, p.Store.Permissions = nil, nil, nil, permissions
				},
			}))(t)
			defer s.nodes[name].Close()
		}

		var clients []*remote.Client
		for _, name := range []string{"admin", "dev", "viewer"} {
			c := must(remote.Open(client.Config{
				Servers:     s.join[:1],
				OnlyServers: true,
				TLS:         tlsOf(name),
				Network:     s.network.Host("outside"),
			}))(t)
			defer c.Close()
			clients = append(clients, c)
		}

		s.network.Cut("outside", "n2")
		admin := clients[0]
		for _, n := range s.nodes {
			check(t, n.WaitReady(ctx))
		}

		check(t, errors.Join(admin.Cordon(ctx, "n1"), admin.Cordon(ctx, "n3")))
		must(admin.Pods.Put(ctx, "a/p", workload.Pod{Ports: httpPort}))(t)
		s.within(time.Minute, "the pod runs", func() bool { return s.pod(s.nodes["n1"], "a/p").Status.Ready })
		test(s, admin, clients[1], clients[2])
	})
}

func expectError(t *testing.T, what string, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("%s: %v, want %v", what, err, want)
	}
}

func TestClientExecsAttachesAndDials(t *testing.T) {
	scale.Gate(t)

	withClients(t, func(s *site, admin, dev, viewer *remote.Client) {
		t, ctx := s.t, s.ctx
		var stdout, stderr strings.Builder
		input := strings.Repeat("0123456789", 20_000)
		err := dev.Exec(ctx, "a/p", state.ExecOptions{
			Command: []string{"cat"},
			Stdin:   strings.NewReader(input),
			Stdout:  &stdout,
			Stderr:  &stderr,
		})

		exit, _ := errors.AsType[*state.ExitError](err)
		if exit == nil || exit.Code != 3 || stdout.String() != input || stderr.String() != "n2" {
			t.Errorf("%v, %d bytes, %q", err, stdout.Len(), &stderr)
		}

		for name, exec := range map[string]func(context.Context, string, state.ExecOptions) error{
			"a client": dev.Exec,
			"a node":   s.nodes["n3"].Exec,
		} {
			stdout.Reset()
			sizes := make(chan workload.TerminalSize, 1)
			sizes <- workload.TerminalSize{Width: 80, Height: 24}

			err := exec(ctx, "a/p", state.ExecOptions{
				TTY:    true,
				Resize: sizes,
				Stdin:  strings.NewReader("typed "),
				Stdout: &stdout,
			})
			if err != nil || stdout.String() != "typed true {80 24}" {
				t.Errorf("%s attaches: %v, %q", name, err, &stdout)
			}
		}

		dialing, cancel := context.WithCancel(ctx)
		conn := must(dev.DialPod(dialing, "a/p", 8080))(t)
		defer conn.Close()

		cancel()
		time.Sleep(time.Minute)
		must(conn.Write([]byte("ping")))(t)
		if echo := must(io.ReadAll(io.LimitReader(conn, 4)))(t); string(echo) != "ping" {
			t.Errorf("the pod answers %q", echo)
		}
		if _, err := dev.DialPod(ctx, "a/p", 9); err == nil {
			t.Error("a closed port is reached")
		}

		must(admin.Pods.Put(ctx, "a/pending", workload.Pod{Gates: []string{"never"}}))(t)
		hang := state.ExecOptions{Command: []string{"hang"}}
		for key, want := range map[string]error{
			"a/none":    raftstore.ErrNotFound,
			"a/pending": state.ErrNotRunning,
			"b/p":       raftstore.ErrDenied,
		} {
			expectError(t, "exec in "+key, dev.Exec(ctx, key, hang), want)
			_, err := dev.DialPod(ctx, key, 8080)
			expectError(t, "dialing "+key, err, want)
		}

		expectError(t, "a viewer's exec", viewer.Exec(ctx, "a/p", hang), raftstore.ErrDenied)
		_, err = viewer.DialPod(ctx, "a/p", 8080)
		expectError(t, "a viewer's dial", err, raftstore.ErrDenied)
		if err := dev.Exec(ctx, "a/p", state.ExecOptions{Container: "other"}); !isFieldErrorFor(err, "Container") {
			t.Error(err)
		}

		time.AfterFunc(time.Minute, func() { dev.Close() })
		expectError(t, "exec at Close", dev.Exec(ctx, "a/p", hang), clusterparts.ErrClosed)
		if _, err := conn.Read(make([]byte, 1)); err == nil {
			t.Error("a connection outlives its client")
		}
		time.AfterFunc(time.Second, func() { s.network.Cut("n1", "outside") })
		expectError(t, "a silent server", admin.Exec(ctx, "a/p", hang), io.ErrUnexpectedEOF)
	})
}

func TestClientOperatesTheCluster(t *testing.T) {
	scale.Gate(t)

	withClients(t, func(s *site, admin, dev, viewer *remote.Client) {
		t, ctx := s.t, s.ctx
		if all := must(viewer.Usage(ctx, "a/"))(t); len(all) != 1 || all[0].Memory != 42 || all[0].Node != "n2" {
			t.Errorf("%+v", all)
		}

		_, err := viewer.Usage(ctx, "a")
		expectError(t, "the usage of other namespaces", err, raftstore.ErrDenied)
		_, err = dev.Events(ctx)
		expectError(t, "events", err, raftstore.ErrDenied)
		expectError(t, "a drain", dev.Drain(ctx, "n2"), raftstore.ErrDenied)
		expectError(t, "forgetting", dev.Forget(ctx, "n2"), raftstore.ErrDenied)
		expectError(t, "draining no node", admin.Drain(ctx, "n9"), raftstore.ErrNotFound)
		expectError(t, "forgetting a node that runs", admin.Forget(ctx, "n2"), state.ErrNodeInUse)
		if _, err := admin.Usage(ctx, strings.Repeat("a", 5000)); !errors.As(err, new(*clusterparts.FieldError)) {
			t.Error(err)
		}

		written := must(admin.Services.Put(ctx, "a/web", webService()))(t)
		check(t, viewer.WaitRevision(ctx, written))
		short, cancel := context.WithTimeout(ctx, 20*time.Second) // longer than a server may be silent
		defer cancel()

		expectError(t, "a revision that does not come",
			viewer.WaitRevision(short, written+1000), context.DeadlineExceeded)
		must(admin.Sets.Put(ctx, "a/job", workload.Set{Kind: workload.Job, Paused: true}))(t)
		check(t, admin.Sets.Cancel(ctx, "a/job"))
		if status, _ := admin.Sets.Wait(ctx, "a/job"); !status.Cancelled {
			t.Errorf("%+v", status)
		}

		must(admin.Budgets.Put(ctx, "a/all", workload.Budget{
			Selector:     must(clusterparts.ParseSelector("!none"))(t),
			MinAvailable: 1,
		}))(t)
		short, cancel = context.WithTimeout(ctx, 5*time.Second)
		defer cancel()

		if err := admin.Drain(short, "n2"); !errors.Is(err, context.DeadlineExceeded) ||
			!strings.Contains(err.Error(), "a/all") {
			t.Error(err)
		}

		check(t, admin.Uncordon(ctx, "n2"))
		must(admin.Budgets.Delete(ctx, "a/all"))(t)
		check(t, errors.Join(admin.Uncordon(ctx, "n3"), admin.Drain(ctx, "n2"), s.nodes["n2"].Close()))

		s.within(5*time.Minute, "n2 is lost", func() bool {
			return s.nodeStatus(s.nodes["n1"], "n2").State == cluster.Lost
		})

		check(t, admin.Forget(ctx, "n2"))
		if s.pod(s.nodes["n1"], "a/p").Status.Node != "n3" || len(s.nodes["n1"].Store.Peers()) != 2 {
			t.Error(s.pod(s.nodes["n1"], "a/p").Status, s.nodes["n1"].Store.Peers())
		}

		events := must(admin.Events(ctx))(t)
		if !slices.ContainsFunc(events, func(e state.Event) bool { return strings.Contains(e.Object, "a/p") }) {
			t.Error(events)
		}
	})
}

func TestRunbookRestoreWithSecrets(t *testing.T) {
	scale.Gate(t)

	for name, c := range map[string]struct {
		keysLost []string
		readable bool
	}{
		"the same machines": {nil, true},
		"one key is kept":   {[]string{"n1", "n3"}, true},
		"no key is kept":    {siteNodes, false},
	} {
		t.Run(name, func(t *testing.T) {
			atSite(t, func(s *site) {
				t := s.t
				put := func() {
					must(s.nodes["n1"].Secrets.Put(s.ctx, "default/db", cluster.Secret{
						Data: map[string][]byte{"password": []byte(password)},
					}))(t)
				}

				put()
				backup := s.backUp()
				if strings.Contains(backup.String(), "horse") {
					t.Error("the backup has the value")
				}

				check(t, s.nodes["n3"].Secrets.RotateKey(s.ctx)) // the backup has the earlier key
				for _, name := range c.keysLost {
					s.remove(name, "secrets.key")
				}

				// Unlike package backup, the store's own restore tries no key.
				s.removeStores()
				must(raftstore.Restore(s.storeOf("n1"), backup))(t)
				s.open("n1")
				s.open("n2", "n3")

				time.Sleep(time.Minute)
				if !c.readable {
					_, err := s.nodes["n2"].Secrets.Get(s.ctx, "default/db")
					expectError(t, "without a key", err, state.ErrSecretLocked)
					put()
				}

				for name, n := range s.nodes {
					if !s.readsPassword(n) {
						t.Errorf("%s cannot read it", name)
					}
				}
			})
		})
	}
}

func TestClientForcesForget(t *testing.T) {
	scale.Gate(t)

	withClients(t, func(s *site, admin, dev, _ *remote.Client) {
		t, ctx := s.t, s.ctx
		_, _, err := admin.Apply(ctx, []byte(`{"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db"},
			"spec": {"selector": {"matchLabels": {"app": "db"}}, "template": {"metadata": {"labels": {"app": "db"}},
			"spec": {"nodeSelector": {"kubernetes.io/hostname": "n2"}, "containers": [{"name": "db", "image": "db"}]}}}}`))
		check(t, err)

		n1 := s.nodes["n1"]
		s.within(time.Minute, "the pod is placed", func() bool { return s.pod(n1, databasePod).Status.Node == "n2" })
		check(t, s.nodes["n2"].Close())
		s.within(5*time.Minute, "n2 is lost", func() bool { return s.nodeStatus(n1, "n2").State == cluster.Lost })

		err = admin.Forget(ctx, "n2")
		if loss, _ := errors.AsType[*cluster.LossError](err); loss == nil || fmt.Sprint(loss.Pods) != "[default/db-0]" {
			t.Errorf("Forget returns %v", err)
		}

		force := cluster.RemoveOptions{Force: true}
		expectError(t, "forcing", dev.ForgetWith(ctx, "n2", force), raftstore.ErrDenied)
		check(t, admin.ForgetWith(ctx, "n2", force))

		_, err = admin.Nodes.Get(ctx, "n2")
		expectError(t, "reading the node", err, raftstore.ErrNotFound)
	})
}
