package demo

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/session"
)

const workSpec = `{"pool": "shell", "allow": ["allowed.example", "inward.example", "` + listedAddr + `/32"]}`

func (s *story) work(ctx context.Context) error {
	alice := s.alice
	alice.create(ctx, "work", workSpec)
	alice.show(ctx, "PUT sandboxes/work/files/site/index.html", "hello")
	answer := alice.show(ctx, "POST sandboxes/work/run",
		`{"args": ["sh", "-c", "echo $(cat index.html) $TO $(id -u); exit 3"], `+
			`"env": {"TO": "user"}, "workDir": "/site", "user": "1000"}`)
	s.expectText(answer, `"code":3`)
	s.expectText(answer, "hello user 1000")

	archive := alice.call(ctx, "GET sandboxes/work/directories/site", "")
	alice.call(ctx, "PUT sandboxes/work/directories/copy", archive)
	s.expectText(alice.call(ctx, "GET sandboxes/work/files/copy/index.html", ""), "hello")
	s.passed("a directory goes out and in again")

	alice.call(ctx, "PUT sandboxes/work", workSpec)
	alice.run(ctx, "work", "test -e /site/index.html")
	s.passed("the same request gives the same sandbox")

	s.bob.expect(ctx, http.StatusNotFound, "GET sandboxes/work", "")
	user{story: s, key: "alice.wrong"}.expect(ctx, http.StatusUnauthorized, "GET sandboxes/work", "")
	s.passed("neither Bob's key nor a wrong one finds it")

	s.awaitFullPool(ctx)
	s.passed("the pool is full again")
	return s.err
}

func (s *story) restartWorker(ctx context.Context) error {
	const build = "sandboxes/work/commands/build"

	alice := s.alice
	alice.show(ctx, "PUT "+build, shell("echo before; until [ -e /go ]; do sleep 0.1; done; echo after; exit 7"))
	s.eventually(ctx, func() { s.expectText(alice.call(ctx, "GET "+build+"/output?nowait", ""), "before\n") })

	node := alice.status(ctx, "work").Node
	if s.err != nil {
		return s.err
	}

	fmt.Fprintf(s.Out, "%s# kill -9 <the node's program>; sandbox up\n", node)
	if err := s.workers[node].Kill(); err != nil {
		return err
	}
	_ = s.workers[node].Wait() // the error is the signal
	s.workers[node], _, s.err = s.Machines[node].StartNode(ctx, "sandbox up")

	s.eventually(ctx, func() { alice.call(ctx, "PUT sandboxes/work/files/go", "") })
	rest := alice.show(ctx, "GET "+build+"/output?offset=7", "")
	s.confirm(rest == "after\n", "the output goes on at the offset")

	var commands []session.CommandStatus
	alice.decode(alice.call(ctx, "GET sandboxes/work/commands", ""), &commands)
	s.confirm(len(commands) == 1 && commands[0].Code == 7, "the exit code is kept")
	alice.call(ctx, "DELETE "+build, "")
	return s.err
}

// publish serves /site in a sandbox, and returns its URL.
func (u user) publish(ctx context.Context, sandbox string) (url string) {
	u.show(ctx, "PUT sandboxes/"+sandbox+"/commands/web", `{"args": ["httpd", "-f", "-p", "8080", "-h", "/site"]}`)

	var port struct{ Host string }
	u.decode(u.show(ctx, "PUT sandboxes/"+sandbox+"/ports/8080", ""), &port)

	url = "http://" + port.Host + "/"
	u.eventually(ctx, func() { u.expectText(u.visit(ctx, http.StatusOK, url), "hello") })
	u.passed("%s says hello", url)
	return url
}

// visit asks the gateway, without a key.
func (s *story) visit(ctx context.Context, status int, url string) string {
	return user{story: s}.fetch(ctx, status, http.MethodGet, url, "")
}

func (s *story) exposePort(ctx context.Context) error {
	url := s.alice.publish(ctx, "work")

	s.alice.show(ctx, "DELETE sandboxes/work/ports/8080", "")
	s.eventually(ctx, func() { s.visit(ctx, http.StatusNotFound, url) })
	s.passed("the host name is gone")

	s.exposeLocalhost(ctx)

	// The next chapter shows that this opens the port to no other sandbox.
	s.alice.call(ctx, "PUT sandboxes/work/ports/8080", "")
	return s.err
}

func (s *story) pause(ctx context.Context) error {
	const clock = "sandboxes/work/commands/clock"

	alice := s.alice
	ticks := func() int { return len(alice.call(ctx, "GET sandboxes/work/files/ticks", "")) }
	alice.show(ctx, "PUT "+clock, shell("while :; do echo >>/ticks; sleep 0.02; done"))
	s.eventually(ctx, func() { s.confirm(ticks() > 0, "it ticks") })

	alice.show(ctx, "POST sandboxes/work/pause", "")
	before := ticks()
	s.expectText(alice.status(ctx, "work").State, "paused")
	alice.expect(ctx, http.StatusConflict, "POST sandboxes/work/run", shell("true"))
	time.Sleep(500 * time.Millisecond)
	s.confirm(ticks() == before, "it stands still, and takes no command")

	alice.show(ctx, "POST sandboxes/work/resume", "")
	s.eventually(ctx, func() { s.confirm(ticks() > before, "it ticks again") })

	alice.show(ctx, "POST "+clock+"/kill", "")
	alice.call(ctx, "GET "+clock+"/output", "")
	s.expectText(alice.call(ctx, "GET sandboxes/work/commands", ""), `"code":137`)
	s.passed("the command is killed")
	return s.err
}

func (s *story) restoreSnapshot(ctx context.Context) error {
	alice := s.alice
	alice.run(ctx, "work", "rm /bin/wget; chown 1000 /copy")
	alice.show(ctx, "PUT snapshots/saved", `{"sandbox": "work"}`)

	first := alice.status(ctx, "work").Node
	alice.show(ctx, "DELETE sandboxes/work", "")
	s.operate(ctx, "sandbox drain "+first)

	second := alice.create(ctx, "again", `{"snapshot": "saved"}`).Node
	alice.run(ctx, "again", "grep hello /site/index.html; test ! -e /bin/wget; test $(stat -c %u /copy) = 1000")
	s.confirm(first != second, "the files of %s are on %s, with their owners", first, second)

	s.bob.expect(ctx, http.StatusNotFound, "PUT sandboxes/again", `{"snapshot": "saved"}`)
	s.passed("Bob cannot start from it")
	return s.err
}

func (s *story) sleep(ctx context.Context) error {
	alice := s.alice
	url := alice.publish(ctx, "again")
	s.expectText(alice.show(ctx, "POST sandboxes/again/sleep", ""), `"state":"asleep"`)
	s.confirm(alice.status(ctx, "again").Node == "", "it has left its node")

	alice.show(ctx, "POST sandboxes/again/start", "")
	s.confirm(alice.publish(ctx, "again") == url, "it is back, with its files and its host name")
	return s.err
}

func (s *story) end(ctx context.Context) error {
	alice := s.alice
	url := alice.publish(ctx, "again")
	alice.show(ctx, "PUT sandboxes/again/expiry", `{"ttl": 1}`)
	s.eventually(ctx, func() {
		alice.expect(ctx, http.StatusNotFound, "GET sandboxes/again", "")
		s.visit(ctx, http.StatusNotFound, url)
	})
	s.passed("the sandbox has expired, and its host name is gone")

	alice.create(ctx, "last", `{"snapshot": "saved"}`)
	s.operate(ctx, "sandbox pool remove shell")
	s.eventually(ctx, func() { s.confirm(s.countSandboxes(ctx) == 1, "only that sandbox still runs") })

	s.operate(ctx, "sandbox key revoke -force alice")
	alice.expect(ctx, http.StatusUnauthorized, "GET sandboxes", "")
	s.eventually(ctx, func() { s.confirm(s.countSandboxes(ctx) == 0, "the key is refused, and no sandbox runs") })

	s.eventually(ctx, func() {
		images := s.onMachine(ctx, "server", "sandbox image prune >/dev/null; sandbox image list")
		s.expectText(images, "shell:1")
		s.confirm(!strings.Contains(images, "snapshots/"), "the registry has no snapshot")
	})
	return s.err
}

// countSandboxes counts their start commands on the workers.
func (s *story) countSandboxes(ctx context.Context) (n int) {
	for name := range s.workers {
		n += strings.Count(s.onMachine(ctx, name, "busybox ps -o comm"), "sleep")
	}
	return n
}
