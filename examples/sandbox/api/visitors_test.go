package api_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/examples/sandbox/api"
)

type runFunc = func(context.Context, cluster.Running) error

// withWebServer gives each pod that declares ports a server on 80, and with TLS on 443.
func withWebServer(run runFunc) runFunc {
	return func(ctx context.Context, r cluster.Running) error {
		if len(r.Ports) > 0 && ctx.Err() == nil { // the runner is also called for the files of an ended pod
			listener := must(r.Network.Listen(ctx, "tcp", r.Addr("").String()))
			defer listener.Close()

			secure := &httptest.Server{
				Listener: must(r.Network.Listen(ctx, "tcp", r.Addr("443").String())),
				Config:   &http.Server{Handler: http.HandlerFunc(servePage), ErrorLog: log.New(io.Discard, "", 0)},
			}
			secure.StartTLS()
			defer secure.Close()

			server := &http.Server{Handler: http.HandlerFunc(servePage)}
			defer server.Close()
			go server.Serve(listener)
		}

		return run(ctx, r)
	}
}

func servePage(w http.ResponseWriter, r *http.Request) {
	switch r.URL.Path {
	case "/events":
		io.WriteString(w, "data: one\n")
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	case "/echo":
		c, _, _ := w.(http.Hijacker).Hijack()
		defer c.Close()
		io.WriteString(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
		io.Copy(c, c)
	case "/large":
		io.WriteString(w, strings.Repeat("x", 3<<20)+"end")
	case "/busy":
		http.Error(w, "its own words", http.StatusServiceUnavailable)
	default:
		w.Header().Set("Set-Cookie", "a=b")
		fmt.Fprintln(w, "page", r.Host+r.RequestURI, r.Header)
	}
}

// withVisitors runs a test whose sandboxes are on a worker, and serve port 80.
func withVisitors(t *testing.T, test func(*fixture)) {
	withWorkers(t, 1, func(f *fixture) {
		must(f.node.Sets.Update(f.Context(), "sandboxes/shell", func(set *workload.Set) error {
			set.Pod.Ports = []clusterparts.PodPort{{Port: 80}, {Port: 443}}
			return nil
		}))

		go f.service.ServeGateway(f.Context(), api.Ports{Domain: "example.net"}, f.handler)
		time.Sleep(time.Minute)
		test(f)
	})
}

// openAllPorts creates a sandbox through E2B's API, and also returns the host name of its port 80.
func (f *fixture) openAllPorts(options string) (box e2bBox, host string) {
	box = f.alice.throughE2B().create(`{"templateID": "shell", "timeout": 3600` + options + `}`)
	return box, "80-" + box.id + ".example.net"
}

func (f *fixture) newVisit(url string, headers ...string) *http.Request {
	request := must(http.NewRequestWithContext(f.Context(), http.MethodGet, "http://"+url, nil))
	for _, header := range headers {
		name, value, _ := strings.Cut(header, ": ")
		request.Header.Set(name, value)
	}
	return request
}

// visit goes through the gateway.
func (f *fixture) visit(url string, headers ...string) *http.Response {
	dial := func(ctx context.Context, network, _ string) (net.Conn, error) {
		return f.node.Config().Network.DialContext(ctx, network, f.node.Addr().Addr().String()+":80")
	}
	return must((&http.Transport{DialContext: dial, DisableKeepAlives: true}).RoundTrip(f.newVisit(url, headers...)))
}

func (f *fixture) expectPage(url string, status int, part string, headers ...string) string {
	f.Helper()
	answer := f.visit(url, headers...)
	defer answer.Body.Close()

	body := string(must(io.ReadAll(answer.Body)))
	if answer.StatusCode != status || !strings.Contains(body, part) {
		f.Errorf("%s: got %d %.300s; want %d with %q", url, answer.StatusCode, body, status, part)
	}

	return body
}

func (f *fixture) expectStreams(host string) {
	events := f.visit(host + "/events").Body
	defer events.Close()

	socket := f.visit(host+"/echo", "Connection: Upgrade", "Upgrade: websocket").Body
	defer socket.Close()

	time.Sleep(2 * time.Minute)
	io.WriteString(socket.(io.Writer), "data: one\n")
	for _, stream := range []io.Reader{events, socket} {
		if line, err := bufio.NewReader(stream).ReadString('\n'); line != "data: one\n" {
			f.Errorf("a stream gives %q, %v", line, err)
		}
	}
}

func TestVisitorsAreToldWhatHasHappened(t *testing.T) {
	withVisitors(t, func(f *fixture) {
		c := f.alice
		a, open := f.openAllPorts("")
		c.do("PUT sandboxes/b", fromPool)
		exposed := decode[struct{ Host string }](c.do("PUT sandboxes/b/ports/80", "")).Host
		c.do("PUT sandboxes/b/ports/180", "")

		f.expectPage("2"+exposed, 404, "not exposed")
		f.expectPage("api.example.net/v1/pools", 404, "PORT-ID", "Authorization: Bearer "+c.token)
		f.expectPage("999"+open, 400, "port")

		for name, host := range map[string]string{a.id: open, "b": exposed} {
			for range 10 {
				f.expectPage("1"+host, 502, "Nothing answers on port 180")
			}
			f.expectPage(host+"/v1/pools?a;b", 200, "page "+host+"/v1/pools?a;b")
			f.expectPage(host+"/large", 200, "xend")
			f.expectPage(host+"/busy", 503, "its own words")
			f.expectStreams(host)

			after := func(action string, status int, part string) {
				c.do("POST sandboxes/"+name+"/"+action, "{}")
				time.Sleep(3 * time.Second)
				f.expectPage(host, status, part)
			}
			after("pause", 502, "is paused")
			after("resume", 200, "page")
			after("sleep", 502, "is asleep")
			after("start", 200, "page")
		}

		f.nodes.Partition("w1")
		for _, host := range []string{open, exposed, open} {
			f.expectPage(host, 502, "is unreachable")
			time.Sleep(time.Minute)
		}

		c.do("DELETE sandboxes/"+a.id, "")
		c.do("DELETE sandboxes/b", "")
		f.expectPage(open, 502, `"message":"The sandbox was not found"`)
		f.expectPage(exposed, 404, "was not found")
	})
}

func TestOnlyAVisitorWithTheTokenWakesASandbox(t *testing.T) {
	withVisitors(t, func(f *fixture) {
		a, host := f.openAllPorts(autoResume +
			`, "network": {"allowPublicTraffic": false, "maskRequestHost": "localhost:${PORT}"}`)
		f.alice.expect("PUT sandboxes/"+a.id+"/ports/80", "", 200, host)

		for action, state := range map[string]string{"pause": "paused", "sleep": "asleep"} {
			f.alice.do("POST sandboxes/"+a.id+"/"+action, "")
			f.expectPage(host, 403, "token")
			f.expectPage(host, 403, "token", "E2b-Traffic-Access-Token: wrong")
			f.alice.expect("GET sandboxes/"+a.id, "", 200, state)

			var visitors sync.WaitGroup
			for range 8 {
				visitors.Go(func() {
					f.expectPage(host, 200, "page localhost:80/", "E2b-Traffic-Access-Token: "+a.trafficToken)
				})
			}
			visitors.Wait()
		}
	})
}

func TestPagesGetNeitherTheKeyNorTheOriginOfTheAPI(t *testing.T) {
	withVisitors(t, func(f *fixture) {
		a, host := f.openAllPorts("")
		keys := []string{"Authorization: Bearer " + f.alice.token, "X-API-Key: " + f.bob.token}

		f.expectPage(strings.ToUpper(host)+".:80", 200, "Bearer own", "Authorization: Bearer own")
		f.expectPage(host, 200, "page", "E2b-Sandbox-Id: other", "E2b-Sandbox-Port: 49983")
		byHost := f.expectPage(host, 200, "page", keys...)

		byHeader := httptest.NewRecorder()
		request := f.newVisit("api/", append(keys, "E2b-Sandbox-Id: "+a.id, "E2b-Sandbox-Port: 80")...)
		f.handler.ServeHTTP(byHeader, request)
		if pages := byHost + byHeader.Body.String(); byHeader.Code != 200 || strings.Contains(pages, "e2b_") {
			f.Errorf("the sandbox has seen %s", pages)
		}
		if h := byHeader.Header(); h.Get("Set-Cookie") != "" || h.Get("Content-Security-Policy") != "sandbox" {
			f.Errorf("in the API's origin, the answer has %v", h)
		}
	})
}

func TestVisitorsOfOneSandboxLeaveRoomForOthers(t *testing.T) {
	withVisitors(t, func(f *fixture) {
		a, busy := f.openAllPorts("")
		_, other := f.openAllPorts("")

		var last io.Closer
		for range 1024 {
			last = f.visit(busy + "/events").Body
			defer last.Close()
		}

		f.expectPage(busy, 429, "too many")
		f.expectPage(other, 200, "page")
		f.alice.do("POST sandboxes/"+a.id+"/run", `{"args": ["true"]}`)

		time.AfterFunc(time.Second, func() { last.Close() })
		f.expectPage(busy, 200, "page")
	})
}

func TestVisitorsReachAPortThatSpeaksTLS(t *testing.T) {
	withVisitors(t, func(f *fixture) {
		box, plain := f.openAllPorts(`, "network": {"httpsPorts": [443]}`)
		secure := "443-" + box.id + ".example.net"

		f.expectPage(plain, 200, "page")
		f.expectPage(secure, 200, "page "+secure)
		f.expectStreams(secure)

		_, mistaken := f.openAllPorts(`, "network": {"httpsPorts": [80]}`)
		f.expectPage(mistaken, 502, "Nothing answers")
	})
}
