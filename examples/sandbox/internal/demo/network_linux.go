package demo

import (
	"context"
	"net/http"
)

func (s *story) exposeLocalhost(ctx context.Context) {
	const server = "sandboxes/work/commands/dev"

	var port struct{ Host string }
	s.alice.decode(s.alice.show(ctx, "PUT sandboxes/work/ports/5173", ""), &port)
	url := "http://" + port.Host + "/"

	for _, addr := range []string{"127.0.0.1:5173", "[::1]:5173"} {
		s.eventually(ctx, func() { s.expectText(s.visit(ctx, http.StatusBadGateway, url), "Nothing answers") })

		s.alice.call(ctx, "PUT "+server, shell("exec httpd -f -h /site -p '"+addr+"'"))
		s.eventually(ctx, func() { s.expectText(s.visit(ctx, http.StatusOK, url), "hello") })
		s.passed("a server on %s says hello; before that, visitors were told that nothing answers", addr)
		s.alice.call(ctx, "DELETE "+server, "")
	}
}

// tryInnerNames needs the sandbox "near", which may reach the whole internet.
func (s *story) tryInnerNames(ctx context.Context, herAddr string) {
	for _, name := range []string{
		"kubernetes.default.svc.cluster.local", "visitors.sandboxes.svc.cluster.local", herAddr, "worker1.internal",
	} {
		s.expectText(s.bob.run(ctx, "near", "nslookup "+name+" 2>&1 || true"), "NXDOMAIN")
	}
	s.confirm(!s.internet.wasAskedFor("worker1.internal"), "it resolves no name of the cluster, and no reverse name")

	s.expectText(s.bob.run(ctx, "near", "nslookup -type=a inward.example."), s.Desk.Addr.String())
	s.confirm(s.bob.try(ctx, "near", connect("inward.example 6443", 1)).Code != 0, "no public name leads there")
}

func (s *story) changeAllowList(ctx context.Context) {
	const download = "sandboxes/near/commands/download"

	bob := s.bob
	bob.call(ctx, "PUT "+download, shell("wget -qO- http://other.example/endless"))
	s.eventually(ctx, func() { s.expectText(bob.call(ctx, "GET "+download+"/output?nowait", ""), "more") })

	bob.show(ctx, "PUT sandboxes/near/allow", `{"allow": ["allowed.example"]}`)
	s.expectText(bob.try(ctx, "near", "wget -qO- http://other.example").Stderr, "bad address")
	s.expectText(bob.run(ctx, "near", "wget -qO- http://allowed.example"), "this is allowed.example")
	bob.expectOutOfReach(ctx, "near", target{"the address that it has resolved before", otherAddr + " 80", "worker1"})

	received := func() int { return len(bob.call(ctx, "GET "+download+"/output?nowait", "")) }
	before := received()
	bob.run(ctx, "near", "sleep 0.5")
	s.confirm(received() == before, "its download from there is cut off")

	bob.show(ctx, "PUT sandboxes/near/allow", `{"allow": ["0.0.0.0/0"]}`)
	s.expectText(bob.run(ctx, "near", "wget -qO- http://other.example"), "this is other.example")
	s.passed("a wider list holds at once")
}
