package nfs

import (
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/base/nfsoptions"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/memnet"
)

// The tests with the kernel's client are in package container, which has real machines.

func TestOnlyNamesWithSvcAreServices(t *testing.T) {
	for name, want := range map[string]serviceName{
		"files.store.svc":               {key: "store/files"},
		"files.store.svc.cluster.local": {key: "store/files"},
		"files-0.files.store.svc":       {key: "store/files", host: "files-0"},
		"files":                         {},
		"files.store":                   {},
		"files.store.svc.example.com":   {},
		"store.svc":                     {},
	} {
		got, isService := parseServiceName(name, "cluster.local")
		if isService != (want.key != "") || isService && got != want {
			t.Errorf("%s: got %+v, %v", name, got, isService)
		}
	}
}

func TestServerIsAskedBeforeTheKernelWaitsForIt(t *testing.T) {
	const accepted = "\x80\x00\x00\x18\x00\x00\x00\x01\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00"
	for want, reply := range map[string]string{
		"false <nil>":                accepted + "\x00\x00\x00\x00",
		"true <nil>":                 accepted + "\x00\x00\x00\x02\x00\x00\x00\x04\x00\x00\x00\x04",
		"it is no NFS server":        "HTTP/1.1 400 Bad Request",
		"has not answered within 5s": "",
	} {
		synctest.Test(t, func(t *testing.T) {
			network := memnet.New(memnet.Config{})
			defer network.Close()

			server := network.Host("server")
			listener, err := server.Listen(t.Context(), "tcp", ":2049")
			if err != nil {
				t.Fatal(err)
			}
			defer listener.Close()

			go answerOnce(listener, reply)
			got := fmt.Sprintln(checkAnswers(t.Context(), network.Host("node"), server.Addr(), nfsoptions.Options{}))
			if !strings.Contains(got, want) {
				t.Errorf("got %s, want %s", got, want)
			}
		})
	}
}

func answerOnce(listener net.Listener, reply string) {
	c, err := listener.Accept()
	if err != nil {
		return
	}
	defer c.Close()

	io.ReadFull(c, make([]byte, 44))
	io.WriteString(c, reply)
	io.Copy(io.Discard, c)
}

func TestWorkerResolvesServices(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		idle := func(ctx context.Context, _ cluster.Running) error { <-ctx.Done(); return nil }
		cfg := cluster.LocalConfig{Nodes: 1, Workers: 1, InMemory: true, Node: cluster.Config{Run: idle}}
		local, err := cluster.Local(ctx, cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer time.Sleep(time.Minute) // the timers of raft and memberlist run out
		defer local.Close()

		n, labels := local.Node("n1"), clusterparts.Labels{"app": "files"}
		ports := []clusterparts.ServicePort{{Port: 2049}}
		n.Services.Put(ctx, "default/virtual", clusterparts.Service{Selector: labels, Ports: ports})
		n.Services.Put(ctx, "default/headless", clusterparts.Service{Selector: labels, Ports: ports, Headless: true})
		n.Pods.Put(ctx, "default/files", workload.Pod{Labels: labels, Service: "headless"})
		time.Sleep(10 * time.Second)

		service, _ := n.Services.Get(ctx, "default/virtual")
		pod, _ := n.Pods.Get(ctx, "default/files")
		a := &addon{node: local.Node("w1")}
		for name, want := range map[string]any{
			"virtual.default.svc.cluster.local.": service.Value.VIPs,
			"headless.default.svc":               pod.Value.Status.Addrs,
			"files.headless.default.svc":         pod.Value.Status.Addrs,
			"other.headless.default.svc":         "has no ready endpoint",
			"missing.default.svc":                "does not exist",
			"[2001:db8::1]":                      "[2001:db8::1] <nil>",
		} {
			got := fmt.Sprintln(a.resolve(ctx, name))
			if !strings.Contains(got, fmt.Sprint(want)) || fmt.Sprint(want) == "[]" {
				t.Errorf("%s: got %s, want %v", name, got, want)
			}
		}
	})
}
