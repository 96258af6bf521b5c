package api_test

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/examples/sandbox/api"
)

func TestRevokedKeyKeepsItsWork(t *testing.T) {
	withService(t, func(f *fixture) {
		leaked := f.alice
		leaked.do("PUT sandboxes/a", `{"pool": "shell", "env": {"A": "b"}}`)
		leaked.do("PUT sandboxes/a/files/work", "kept")
		leaked.do("PUT snapshots/s", `{"sandbox": "a"}`)
		leaked.do("POST sandboxes/a/sleep", "")

		for range 2 {
			f.check(f.service.RevokeKey(f.Context(), "alice"))
		}
		leaked.expect("GET sandboxes", "", 401, "")
		f.bob.do("GET sandboxes", "")

		if _, err := f.service.CreateKey(f.Context(), "alice", api.Quota{}); err == nil {
			f.Error("a new key has inherited the work")
		}
		if key := must(f.service.Keys(f.Context()))[0]; !key.IsRevoked() {
			f.Errorf("the list has %+v", key)
		}

		c := client{f, must(f.service.ReplaceKey(f.Context(), "alice"))}
		leaked.expect("GET sandboxes", "", 401, "")
		c.do("POST sandboxes/a/start", "")
		c.expect("GET sandboxes/a/files/work", "", 200, "kept")
		c.expect("POST sandboxes/a/run", `{"args": ["env"]}`, 200, "A=b")
		c.do("PUT sandboxes/b", `{"snapshot": "s"}`)
		c.expect("GET sandboxes/b/files/work", "", 200, "kept")

		if len(f.removed) > 0 {
			f.Errorf("removed %q", f.removed)
		}
	})
}

func TestNameOfARevokedKeyIsFreeOnceItHasNothing(t *testing.T) {
	withService(t, func(f *fixture) {
		f.alice.do("PUT sandboxes/a", `{"pool": "shell", "ttl": 30}`)
		f.check(f.service.RevokeKey(f.Context(), "alice"))

		for _, name := range []string{"alice", "bob"} {
			if _, err := f.service.CreateKey(f.Context(), name, api.Quota{}); err == nil {
				f.Errorf("a new key has taken the place of %s", name)
			}
		}

		time.Sleep(time.Minute)
		f.newClient("alice").expect("GET sandboxes", "", 200, "[]")

		if _, err := f.service.ReplaceKey(f.Context(), "nobody"); err == nil {
			f.Error("a key that does not exist has got a token")
		}
	})
}

func TestReplacingAKeyReplacesTheTokensOfItsSandboxes(t *testing.T) {
	for _, form := range []string{"sealed", "plain"} {
		t.Run(form, func(t *testing.T) {
			withE2B(t, func(f *e2bFixture) {
				old := f.alice.create(withSecret)
				if form == "plain" {
					old.storeInPlainText()
				}

				his := f.bob.create(fromBase)
				old.write("work", "kept")

				expectReads := func(box e2bBox, status int) {
					f.Helper()
					for range cap(f.handlers) {
						f.stranger().expect("GET "+signedURL("work", "read", box.token, ""), "", status, "")
					}
					for range cap(f.handlers) {
						box.expect("GET /files?path=work", "", status, "")
					}
				}
				expectReads(old, 200)

				must(0, f.service.RevokeKey(f.Context(), "alice"))
				expectReads(old, 502)

				alice := f.stranger().with("X-API-Key", must(f.service.ReplaceKey(f.Context(), "alice")))
				expectReads(old, 401)
				f.alice.expect("GET "+old.path, "", 401, "")

				renewed := f.enter(decode[e2bIdentity](alice.expect("POST "+old.path+"/connect", "", 200, "")))
				expectReads(renewed, 200)
				if renewed.trafficToken == "" || renewed.trafficToken == old.trafficToken {
					f.Errorf("the traffic token %q has become %q", old.trafficToken, renewed.trafficToken)
				}

				his.write("work", "his token still works")
			})
		})
	}
}

// openRequest sends the start of a request to a server's API. The channel is closed when the connection ends.
func (f *e2bFixture) openRequest(server, request string, header http.Header, start string, size int) <-chan struct{} {
	node := f.nodes.Node(server)
	network := node.Config().Network
	listener := must(network.Listen(f.Context(), "tcp", net.JoinHostPort(node.Addr().Addr().String(), "0")))

	listening := &http.Server{Handler: api.New(node, nil).Handler(api.Ports{Domain: "example.net"})}
	go listening.Serve(listener)
	f.Cleanup(func() { listening.Close() })

	conn := must(network.DialContext(f.Context(), "tcp", listener.Addr().String()))
	fmt.Fprintf(conn, "%s HTTP/1.1\r\nHost: api\r\nConnection: close\r\nContent-Length: %d\r\n", request, size)
	header.Write(conn)
	io.WriteString(conn, "\r\n"+start)

	ended := make(chan struct{})
	go func() {
		defer close(ended)
		defer conn.Close()
		io.Copy(io.Discard, conn)
	}()

	return ended
}

// openRequests returns requests of each kind that do not end by themselves.
func (c e2bClient) openRequests(server string) map[string]<-chan struct{} {
	box := c.create(fromBase)
	v1 := http.Header{"Authorization": {"Bearer " + c.header.Get("X-API-Key")}}
	path := "/v1/sandboxes/" + box.id

	const run, watch = `{"args": ["sleep", "3600"]}`, "\x00\x00\x00\x00\x0c" + `{"path":"/"}`
	streaming := box.with("Content-Type", "application/connect+json").header
	signed := "POST " + signedURL("two", "write", box.token, "")

	return map[string]<-chan struct{}{
		"a command":       c.openRequest(server, "POST "+path+"/run", v1, run, len(run)),
		"a watch of /v1":  c.openRequest(server, "GET "+path+"/watch/home", v1, "", 0),
		"an upload":       c.openRequest(server, "PUT "+path+"/files/one", v1, "part", 100),
		"a watch of envd": c.openRequest(server, fileCall+"WatchDir", streaming, watch, len(watch)),
		"a signed upload": c.openRequest(server, signed, c.stranger().raw().header, "part", 100),
	}
}

func TestRevocationBreaksOpenRequestsOnEachServer(t *testing.T) {
	for _, command := range []string{"revoke", "replace"} {
		t.Run(command, func(t *testing.T) {
			withE2B(t, func(f *e2bFixture) {
				expectEnded := func(requests map[string]<-chan struct{}, want bool) {
					f.Helper()
					time.Sleep(time.Second)

					for kind, ended := range requests {
						got := false
						select {
						case <-ended:
							got = true
						default:
						}
						if got != want {
							f.Errorf("%s has ended: %t; want %t", kind, got, want)
						}
					}
				}

				first, second, his := f.alice.openRequests("n1"), f.alice.openRequests("n2"), f.bob.openRequests("n1")
				must(0, f.service.SetQuota(f.Context(), "alice", api.Quota{Sandboxes: 5}))
				expectEnded(first, false)
				expectEnded(second, false)

				if command == "revoke" {
					must(0, f.service.RevokeKey(f.Context(), "alice"))
				} else {
					must(f.service.ReplaceKey(f.Context(), "alice"))
				}

				expectEnded(first, true)
				expectEnded(second, true)
				expectEnded(his, false)
			})
		})
	}
}

func TestOpenRequestIsToldOfTheRevocation(t *testing.T) {
	withService(t, func(f *fixture) {
		f.alice.do("PUT sandboxes/a", fromPool)
		wait := meanwhile(func() {
			f.alice.expect("POST sandboxes/a/run", `{"args": ["sleep", "600"]}`, 401, "valid key")
		})

		f.check(f.service.RevokeKey(f.Context(), "alice"))
		wait()
	})
}

func TestRevocationClosesPorts(t *testing.T) {
	withVisitors(t, func(f *fixture) {
		expose := func(c client) string {
			c.do("PUT sandboxes/a", fromPool)
			return decode[struct{ Host string }](c.do("PUT sandboxes/a/ports/80", "")).Host
		}
		exposed, his := expose(f.alice), expose(f.bob)

		box, private := f.openAllPorts(`, "network": {"allowPublicTraffic": false}`)
		token := "E2b-Traffic-Access-Token: " + box.trafficToken
		events := f.visit(private+"/events", token).Body
		socket := f.visit(private+"/echo", token, "Connection: Upgrade", "Upgrade: websocket").Body

		f.check(f.service.RevokeKey(f.Context(), "alice"))
		for _, stream := range []io.ReadCloser{events, socket} {
			timeout := time.AfterFunc(time.Second, func() { stream.Close() })
			io.Copy(io.Discard, stream)
			if !timeout.Stop() {
				f.Error("a visitor's connection is still open")
			}
			stream.Close()
		}

		time.Sleep(time.Second)
		f.expectPage(exposed, 404, "not found")
		f.expectPage(private, 502, "not found", token)
		f.expectPage(his, 200, "page")

		c := client{f, must(f.service.ReplaceKey(f.Context(), "alice"))}
		f.expectPage(exposed, 404, "not exposed")
		f.expectPage(private, 403, "token", token)
		f.expectPage(expose(c), 200, "page")
	})
}

func TestPortThatARevocationHasFailedToCloseIsClosedLater(t *testing.T) {
	withVisitors(t, func(f *fixture) {
		f.alice.do("PUT sandboxes/a", fromPool)
		host := decode[struct{ Host string }](f.alice.do("PUT sandboxes/a/ports/80", "")).Host

		// The command has got no further than this.
		must(f.node.Store.Put(f.Context(), "/sandbox/keys/alice", []byte(`{"name": "alice"}`)))
		time.Sleep(time.Minute)
		f.expectPage(host, 404, "not found")
	})
}

func TestRemovingAPoolDeletesNoWork(t *testing.T) {
	withService(t, func(f *fixture) {
		c := f.alice
		for _, name := range []string{"awake", "asleep"} {
			c.do("PUT sandboxes/"+name, fromPool)
			c.do("PUT sandboxes/"+name+"/files/work", "kept")
		}
		c.do("PUT snapshots/s", `{"sandbox": "awake"}`)
		c.do("POST sandboxes/asleep/sleep", "")

		f.check(f.service.RemovePool(f.Context(), "shell"))
		f.expectPods(2)
		c.do("POST sandboxes/asleep/start", "")

		f.check(f.service.SetPool(f.Context(), "shell", "shell:1", smallPool))
		c.do("PUT sandboxes/copy", `{"snapshot": "s"}`)
		for name := range strings.FieldsSeq("awake asleep copy") {
			c.expect("GET sandboxes/"+name+"/files/work", "", 200, "kept")
		}
	})
}
