package demo

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
)

// Each refusal in this file has a control: the same attempt succeeds from elsewhere, or within the limit.

// target is a server within the site.
type target struct {
	what string
	addr string // host and port, with a space between them
	from string // a machine that reaches it
}

func connect(addr string, seconds int) string {
	return fmt.Sprintf("busybox nc -w %d %s </dev/null", seconds, addr)
}

// expectOutOfReach tries all targets at once, since a denied connection takes its whole timeout.
func (u user) expectOutOfReach(ctx context.Context, sandbox string, targets ...target) {
	script := connect(allowedAddr+" 80", 60) + "\n"
	for _, t := range targets {
		u.onMachine(ctx, t.from, connect(t.addr, 60))
		script += fmt.Sprintf("%s || echo '[%s]' &\n", connect(t.addr, 1), t.addr)
	}

	failed := u.run(ctx, sandbox, script+"wait")
	for _, t := range targets {
		u.confirm(strings.Contains(failed, "["+t.addr+"]"), "%q does not reach %s (%s), which %s does",
			sandbox, t.what, t.addr, t.from)
	}
}

func (s *story) tryNetwork(ctx context.Context) error {
	s.tryAllowList(ctx)

	herAddr := s.alice.run(ctx, "work", "hostname -i")
	hers := target{"Alice's sandbox", herAddr + " 8080", s.alice.status(ctx, "work").Node}

	// Bob's sandboxes ask for everything. One is on the node of Alice's, and the other is not.
	const everything = `{"pool": "shell", "allow": ["*"]}`
	far := s.bob.create(ctx, "far", everything)
	for s.err == nil && far.Node == hers.from {
		s.bob.call(ctx, "DELETE sandboxes/far", "")
		s.awaitFullPool(ctx)
		far = s.bob.create(ctx, "far", everything)
	}
	s.passed("it is on another node than Alice's")
	s.bob.expectOutOfReach(ctx, "far", hers)

	s.expectText(s.bob.run(ctx, "far", "wget -qO- http://other.example"), "this is other.example")
	s.confirm(s.internet.wasAskedFor("other.example"), "with this list, other.example is resolved and reached")

	s.bob.call(ctx, "DELETE sandboxes/far", "")
	s.operate(ctx, "sandbox drain "+far.Node)
	near := s.bob.create(ctx, "near", everything)
	s.confirm(near.Node == hers.from, "it is on the node of Alice's")
	s.operate(ctx, "sandbox uncordon "+far.Node)
	if s.err != nil {
		return s.err
	}

	for name := range s.workers {
		s.onMachine(ctx, name, "busybox httpd -p 2222") // stands for a daemon of the machine
	}

	server, node := s.Desk.Addr.String(), near.Node
	service := s.bob.run(ctx, "near", "echo $KUBERNETES_SERVICE_HOST $KUBERNETES_SERVICE_PORT")
	s.bob.expectOutOfReach(ctx, "near", hers,
		target{"its node", s.Machines[node].Addr.String() + " 2222", node},
		target{"its node at the resolver's address", "169.254.53.53 2222", node},
		target{"another node", s.Machines[far.Node].Addr.String() + " 2222", node},
		target{"the cluster's store", server + " 7000", node},
		target{"Kubernetes' API", server + " 6443", node},
		target{"that API's service", service, node},
		target{"the sandboxes' API", server + " 8443", node},
		target{"a link-local address", linkLocalAddr + " 80", node},
		target{"a closed network", closedAddr + " 80", node},
	)

	s.tryInnerNames(ctx, herAddr)
	s.changeAllowList(ctx)
	s.tryMachine(ctx)
	return s.err
}

func (s *story) tryAllowList(ctx context.Context) {
	alice := s.alice
	s.expectText(alice.run(ctx, "work", "wget -qO- http://allowed.example"), "this is allowed.example")
	s.expectText(alice.run(ctx, "work", "wget -qO- http://"+listedAddr), "this is "+listedAddr)
	s.confirm(s.internet.wasAskedFor("allowed.example"), `"work" reaches the name and the network on its list`)

	s.expectText(alice.try(ctx, "work", "wget -qO- http://other.example").Stderr, "bad address")
	s.confirm(!s.internet.wasAskedFor("other.example"), "another name does not even get to the name server")

	server := s.Desk.Addr.String()
	s.expectText(alice.run(ctx, "work", "nslookup -type=a inward.example."), server)
	alice.expectOutOfReach(ctx, "work",
		target{"the address of that name", otherAddr + " 80", "worker1"},
		target{"the server that a listed name leads to", server + " 6443", "worker1"},
	)
}

// tryMachine looks for the node from within.
func (s *story) tryMachine(ctx context.Context) {
	bob := s.bob
	near := bob.status(ctx, "near")

	s.onMachine(ctx, near.Node, "echo node >/var/lib/note")
	bob.run(ctx, "near", "ln -s ../../../../../../../../var/lib/note /link")
	bob.expect(ctx, http.StatusNotFound, "GET sandboxes/near/files/link", "")
	bob.call(ctx, "PUT sandboxes/near/files/var/lib/note", "sandbox")
	s.expectText(bob.call(ctx, "GET sandboxes/near/files/link", ""), "sandbox")
	s.expectText(s.onMachine(ctx, near.Node, "cat /var/lib/note"), "node")
	s.passed("a link leads to the sandbox's own file, and not to the node's")

	s.expectText(s.alice.run(ctx, "work", "ps"), "httpd")
	s.confirm(!strings.Contains(bob.run(ctx, "near", "ps"), "httpd"), "it sees no process of Alice or of the node")

	bob.run(ctx, "near", "test ! -e /var/run/secrets")
	s.passed("it has no token for Kubernetes' API")

	if s.enforces(ctx, "hostUsers") {
		const findRoot = "read inside outside count </proc/self/uid_map; echo $outside"
		his, hers := bob.run(ctx, "near", findRoot), s.alice.run(ctx, "work", findRoot)
		s.confirm(his != "0" && his != hers, "its root is user %s of the machine, and Alice's is %s", his, hers)
	}
}

// enforces says so if this machine lacks something that the demo would try.
func (s *story) enforces(ctx context.Context, guard string) bool {
	if slices.Contains(s.alice.status(ctx, "work").Unenforced, guard) {
		fmt.Fprintf(s.Out, "NOT TRIED: this machine cannot enforce %s\n", guard)
		return false
	}
	return true
}

func (s *story) tryLimits(ctx context.Context) error {
	bob := s.bob
	bob.call(ctx, "PUT sandboxes/second", `{"pool": "shell"}`)
	bob.expect(ctx, http.StatusTooManyRequests, "PUT sandboxes/third", `{"pool": "shell"}`)
	s.passed("Bob gets two sandboxes, and no third")
	bob.call(ctx, "DELETE sandboxes/second", "")
	bob.call(ctx, "DELETE sandboxes/near", "")

	for _, limit := range []struct {
		name string
		try  func(context.Context)
	}{{"cpu", bob.useCPU}, {"memory", bob.useMemory}, {"pids", bob.usePIDs}, {"ephemeral-storage", bob.useDisk}} {
		if s.enforces(ctx, "limits."+limit.name) {
			bob.call(ctx, "PUT sandboxes/greedy", `{"pool": "shell"}`)
			limit.try(ctx)
			bob.call(ctx, "DELETE sandboxes/greedy", "")
		}
	}

	s.expectText(s.alice.run(ctx, "work", "wget -qO- http://127.0.0.1:8080"), "hello")
	s.passed("Alice's sandbox still serves")
	return s.err
}

func (u user) useCPU(ctx context.Context) {
	times := u.try(ctx, "greedy", `time -f "=%e %U %S" timeout 1 sh -c "while :; do :; done"`).Stderr
	_, times, _ = strings.Cut(times, "=")

	var elapsed, inUser, inKernel float64
	_, err := fmt.Sscan(times, &elapsed, &inUser, &inKernel)
	u.check(err)

	used := inUser + inKernel
	u.confirm(used < 0.25*elapsed+0.1, "with a quarter of a CPU, a busy loop gets %.2f s of %.2f s", used, elapsed)
}

func (u user) useMemory(ctx context.Context) {
	const allocate = "dd if=/dev/zero of=/dev/null count=1 bs="
	u.run(ctx, "greedy", allocate+"16M")

	u.call(ctx, "PUT sandboxes/greedy/commands/small", `{"args": ["sleep", "600"]}`)
	u.confirm(u.try(ctx, "greedy", allocate+"128M").Reason == "OOMKilled",
		"with 64 MiB of memory, a program gets 16 MiB, and is killed for 128 MiB")

	u.run(ctx, "greedy", "ps | grep sleep.60[0]")
	u.passed("the sandbox and its other command run on")
}

func (u user) usePIDs(ctx context.Context) {
	const fork = "for i in $(seq %d); do sleep 600 >/dev/null 2>&1 & done"
	u.run(ctx, "greedy", fmt.Sprintf(fork, 20))
	u.expectText(u.try(ctx, "greedy", fmt.Sprintf(fork, 100)).Stderr, "can't fork")
	u.passed("with 64 processes, a shell starts 20, and not 100")
}

func (u user) useDisk(ctx context.Context) {
	const write = "dd if=/dev/zero of=/large bs=1M count="
	u.run(ctx, "greedy", write+"4")

	// With quotas the write fails. Otherwise the node ends the sandbox.
	u.call(ctx, "PUT sandboxes/greedy/commands/large", shell("sleep 0.2; "+write+"32"))
	u.eventually(ctx, func() {
		if u.status(ctx, "greedy").Reason != "Evicted" {
			u.expectText(u.call(ctx, "GET sandboxes/greedy/commands", ""), `"code":1,`)
		}
	})
	u.passed("with 16 MiB of disk, a program writes 4 MiB, and is stopped for 32 MiB")

	u.call(ctx, "GET sandboxes/greedy/stat/large", "")
	u.passed("its files are still there")
}
