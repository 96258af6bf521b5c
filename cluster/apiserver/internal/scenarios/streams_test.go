package scenarios

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gorilla/websocket"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/portforward"
	"k8s.io/client-go/tools/remotecommand"
	"k8s.io/client-go/transport/spdy"
	"k8s.io/streaming/pkg/httpstream"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const talkerPath = "/api/v1/namespaces/default/pods/talker"

// talker is a pod that logs, runs commands, serves HTTP, and uses a quarter of a core.
type talker struct{ waiting atomic.Int32 }

func (p *talker) run(ctx context.Context, r cluster.Running) error {
	r.Agent.HoldProbes()
	listener, err := r.Listen("")
	if err != nil {
		return err
	}

	server, began := &http.Server{Handler: p}, time.Now()
	defer server.Close()

	go server.Serve(listener)
	fmt.Fprint(r.Log, "one\ntwo\n")
	r.MeasureWith(func() runner.Usage { return runner.Usage{CPU: time.Since(began) / 4, Memory: 64 << 20} })

	r.Agent.AttachWith(func(_ context.Context, e runner.Exec) error {
		_, err := fmt.Fprint(e.Stdout, "attached")
		return err
	})

	r.Agent.Started(func(ctx context.Context, e runner.Exec) (err error) {
		switch e.Command[0] {
		case "cat":
			_, err = io.Copy(e.Stdout, e.Stdin)
		case "log":
			fmt.Fprintln(r.Log, e.Command[1])
		case "size":
			fmt.Fprint(e.Stdout, e.TTY, <-e.Resize)
		case "wait":
			p.waiting.Add(1)
			<-ctx.Done()
			p.waiting.Add(-1)
		default:
			fmt.Fprint(e.Stderr, "unknown")
			err = &state.ExitError{Code: 3, Message: "exit status 3"}
		}

		return err
	})

	<-ctx.Done()
	return nil
}

func (*talker) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch r.URL.Path {
	case "/page":
		w.Header().Set("Set-Cookie", "a=b")
		fmt.Fprint(w, `<a href="/x">a</a><A HREF=y>b</A><script>document.title = "origin " + origin</script>`)
	case "/redirect":
		w.Header().Set("Location", r.FormValue("to"))
		w.WriteHeader(http.StatusTemporaryRedirect)
	case "/slow":
		for i := range 5 {
			time.Sleep(time.Second)
			fmt.Fprint(w, "part", i)
			w.(http.Flusher).Flush()
		}
	case "/broken":
		w.(http.Flusher).Flush()
		panic(http.ErrAbortHandler)
	case "/socket":
		if conn, err := new(websocket.Upgrader).Upgrade(w, r, nil); err == nil {
			defer conn.Close()
			conn.WriteMessage(websocket.TextMessage, []byte(r.Header.Get("Sec-Websocket-Protocol")))
			conn.ReadMessage()
		}
	default:
		body, _ := io.ReadAll(r.Body)
		fmt.Fprintf(w, "%s %s %s %v", r.Method, r.RequestURI, body, slices.Sorted(maps.Keys(r.Header)))
	}
}

func (p *talker) config() servertest.Config {
	return servertest.Config{Cluster: cluster.LocalConfig{Node: cluster.Config{Run: p.run, Failover: time.Minute}}}
}

func startTalker(c *servertest.Cluster) {
	c.Do("POST", "/api/v1/namespaces/default/services",
		`{metadata: {name: talk}, spec: {selector: {app: talker}, ports: [{name: web, port: 80, targetPort: http}]}}`)
	c.Do("POST", "/api/v1/namespaces/default/pods", `{metadata: {name: talker, labels: {app: talker}},
  spec: {containers: [{name: app, image: talker, ports: [{name: http, containerPort: 8080}]}]}}`)
	c.Await(talkerPath, "status.containerStatuses.0.ready", "true")
}

func makePodLog(c *servertest.Cluster, pod, line string) {
	if err := c.Node("n1").Exec(c.T.Context(), pod, cluster.ExecOptions{Command: []string{"log", line}}); err != nil {
		c.T.Fatal(err)
	}
}

// grantInDefault gives a user rules in that namespace.
func grantInDefault(c *servertest.Cluster, user, rules string) {
	const rbac = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/"
	c.Do("POST", rbac+"roles", `{metadata: {name: `+user+`}, rules: [`+rules+`]}`)
	c.Do("POST", rbac+"rolebindings",
		`{metadata: {name: `+user+`}, roleRef: {kind: Role, name: `+user+`}, subjects: [{kind: User, name: `+user+`}]}`)
}

// serveOnLoopback is for clients that cannot dial in memory. It adds the client's headers.
func serveOnLoopback(c *servertest.Client) string {
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.TLS = &tls.ConnectionState{}
		maps.Copy(r.Header, c.Header)
		c.Server.Handler().ServeHTTP(w, r)
	}))
	c.T.Cleanup(func() { c.Server.Close(); front.Close() })
	return front.URL
}

func dialStream(c *servertest.Cluster, path string, protocols ...string) *websocket.Conn {
	c.T.Helper()
	dialer := websocket.Dialer{NetDialContext: c.HTTP.Transport.(*http.Transport).DialContext, Subprotocols: protocols}
	conn, _, err := dialer.Dial("ws"+strings.TrimPrefix(c.URL, "http")+talkerPath+path, c.Header)
	if err != nil {
		c.T.Fatal(path, err)
	}
	c.T.Cleanup(func() { conn.Close() })
	return conn
}

func expectMessages(t *testing.T, conn *websocket.Conn, want string) {
	t.Helper()
	got, err := io.ReadAll(websocket.JoinMessages(conn, "|"))
	if !regexp.MustCompile("(?s)^"+want+"$").Match(got) || !websocket.IsCloseError(err, websocket.CloseNormalClosure) {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
}

func TestStreamOfLog(t *testing.T) {
	scale.Gate(t)

	servertest.Run(t, new(talker).config(), func(t *testing.T, c *servertest.Cluster) {
		startTalker(c)
		for query, want := range map[string]string{
			"": "one\ntwo\n", "container=app&tailLines=1": "two\n", "tailLines=0": "", "limitBytes=2&follow=true": "on",
			"sinceSeconds=60": "one\ntwo\n", "sinceTime=2999-01-01T00:00:00Z": "", "stream=Stderr": "one\ntwo\n",
		} {
			if got := c.Get(talkerPath + "/log?" + query).Body; got != want {
				t.Errorf("%s: %q", query, got)
			}
		}

		for _, query := range []string{
			"container=x", "tailLines=-1", "limitBytes=0", "sinceTime=x", "sinceSeconds=1&sinceTime=x", "previous=true",
			"stream=stdin",
		} {
			name, _, _ := strings.Cut(query, "=")
			c.Refused(400, name, "GET", talkerPath+"/log?"+query, "")
		}

		c.Refused(404, `pods "talkers" not found`, "GET", talkerPath+"s/log", "")
		expectMessages(t, dialStream(c, "/log?timestamps=true&tailLines=1", "binary.k8s.io"), `\S+Z two\n\|`)
		expectMessages(t, dialStream(c, "/log", "base64.binary.k8s.io"), `b25lCnR3bwo=\|`)

		followed := c.Send("GET", talkerPath+"/log?follow=true&tailLines=0", "").Body
		defer followed.Close()
		time.Sleep(5 * time.Minute)
		makePodLog(c, "default/talker", "three")
		c.Do("DELETE", talkerPath, "")
		if got, err := io.ReadAll(followed); string(got) != "three\n" || err != nil {
			t.Errorf("%q, %v", got, err)
		}
	})
}

func TestStreamsOfOlderWebSockets(t *testing.T) {
	servertest.Run(t, new(talker).config(), func(t *testing.T, c *servertest.Cluster) {
		startTalker(c)
		expectMessages(t, dialStream(c, "/attach?stdout=1", "channel.k8s.io"), `\x01\|\x01attached\|`)
		expectMessages(t, dialStream(c, "/attach?stdout=1", "base64.channel.k8s.io"), `1\|1YXR0YWNoZWQ=\|`)
		expectMessages(t, dialStream(c, "/exec?stderr=1&command=x"), `\x02\|\x02unknown\|\x03[^{]*status 3\|`)
		expectMessages(t, dialStream(c, "/exec?stdout=1&command=x", "v4.channel.k8s.io"),
			`\x01\|\x03\{.*"ExitCode","message":"3".*`)
		expectMessages(t, dialStream(c, "/portforward?ports=9"),
			`\x00\x09\x00\|\x01\x09\x00\|\x01.*does not declare that port\|`)
		conn := dialStream(c, "/portforward?ports=8080", "v4.channel.k8s.io")
		conn.WriteMessage(websocket.BinaryMessage, []byte("\x00GET /a HTTP/1.0\r\n\r\n"))
		expectMessages(t, conn, `.*\x00HTTP/1.0 200.*GET /a.*`)
		conn = dialStream(c, "/portforward?ports=8080", "v5.channel.k8s.io")
		conn.WriteMessage(websocket.BinaryMessage, []byte("\x00GET /slow HTTP/1.1\r\nHost: a\r\n\r\n"))
		conn.WriteMessage(websocket.BinaryMessage, []byte{255, 0}) // the input ends before the answer
		expectMessages(t, conn, `.*part4.*`)
	})
}

func TestStreamsEndWithTheirClientOrServer(t *testing.T) {
	scale.Gate(t)

	var pod talker
	servertest.Run(t, pod.config(), func(t *testing.T, c *servertest.Cluster) {
		startTalker(c)
		open := func() (all []io.Closer) {
			for _, path := range []string{
				"/exec?stdin=1&command=wait", "/log?follow=1", "/portforward?ports=8080", "/proxy/socket",
			} {
				all = append(all, dialStream(c, path))
			}
			upgrading := c.With("Connection", "Upgrade").With("Upgrade", "SPDY/3.1").With("X-Stream-Protocol-Version",
				"portforward.k8s.io")
			return append(all, upgrading.Send("POST", talkerPath+"/portforward", "").Body,
				c.Send("GET", talkerPath+"/log?follow=1", "").Body)
		}

		expect := func(streams int, commands int32) {
			t.Helper()
			time.Sleep(5 * time.Second)
			if c.Server.Stats().Streams != streams || pod.waiting.Load() != commands {
				t.Errorf("%d streams and %d commands", c.Server.Stats().Streams, pod.waiting.Load())
			}
		}

		first, second := open(), open()
		expect(12, 2)
		for i := range first {
			first[i].Close()
			defer second[i].Close()
		}

		expect(6, 1)
		c.Server.Close()
		expect(0, 0)
		if _, err := io.ReadAll(second[5].(io.Reader)); err == nil {
			t.Error("a log that was cut off seems whole")
		}
	})
}

func TestStreamsAreGuarded(t *testing.T) {
	cfg := new(talker).config()
	cfg.Server = func(cfg *apiserver.Config) {
		cfg.Admit = func(_ context.Context, a *apiserver.Admission) error {
			if a.User.Name == "barred" {
				return fmt.Errorf("no %v", a.Object["kind"])
			}
			return nil
		}
	}

	servertest.Run(t, cfg, func(_ *testing.T, c *servertest.Cluster) {
		startTalker(c)
		grantInDefault(c, "reader", `{apiGroups: [""], resources: ["*"], verbs: [get]}`)
		for path, kind := range map[string]string{
			"/exec":        "Exec",
			"/attach":      "Attach",
			"/portforward": "PortForward",
			":9/proxy/":    "Proxy",
		} {
			c.As("reader").Refused(403, "create", "GET", talkerPath+path, "")
			c.As("barred", "system:masters").Refused(403, "no Pod"+kind+"Options", "GET", talkerPath+path, "")
		}

		c.As("reader").Get(talkerPath + ":8080/proxy/")
		c.Do("POST", "/api/v1/namespaces/default/services",
			`{metadata: {name: inner}, spec: {selector: {app: talker}, ports: [{port: 9}]}}`)
		c.As("reader").Await("/api/v1/namespaces/default/services/inner/proxy/", "code", "403")

		for path, text := range map[string]string{
			"/exec?stdout=1":           "command",
			"/attach":                  "stdin",
			"/attach?stdout=1":         "upgrade",
			"/attach?container=x":      "container",
			"/portforward?ports=65536": "port",
			":a:b:c/proxy/":            "NAME:PORT",
		} {
			c.Refused(400, text, "POST", talkerPath+path, "")
		}
	})
}

func TestStreamThroughProxy(t *testing.T) {
	scale.Gate(t)

	for _, mode := range []state.NetworkMode{cluster.Loopback, cluster.SharedAddress} {
		cfg := new(talker).config()
		cfg.Cluster.Node.PodNetwork.Mode = mode
		servertest.Run(t, cfg, checkPodProxy)
	}
}

func checkPodProxy(t *testing.T, c *servertest.Cluster) {
	const services, proxy = "/api/v1/namespaces/default/services", talkerPath + "/proxy"
	startTalker(c)
	time.Sleep(time.Second)

	c.HTTP.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	for _, path := range []string{
		talkerPath, talkerPath + ":http", services + "/talk", services + "/talk:80", services + "/http:talk:web",
	} {
		got := c.With("Cookie", "a=b").Do("OPTIONS", path+"/proxy/a%2Fb/?c=d", "7").Body
		if got != "OPTIONS /a%2Fb/?c=d 7 [Connection Content-Length User-Agent X-Forwarded-Uri]" {
			t.Errorf("%s: %s", path, got)
		}
	}

	a := c.Get(proxy + "/page")
	if !strings.HasPrefix(a.Body, `<a href="`+proxy+`/x">a</a><A HREF=y>`) || a.Header.Get("Set-Cookie") != "" ||
		!strings.HasPrefix(a.Header.Get("Content-Security-Policy"), "sandbox") {
		t.Errorf("%v %s", a.Header, a.Body)
	}

	for path, want := range map[string]string{
		"?a=b":                          "/?a=b",
		"/redirect?to=/x":               "/x",
		"/redirect?to=../../../secrets": "/secrets",
	} {
		if got := c.Try("GET", proxy+path, "").Header.Get("Location"); got != proxy+want {
			t.Errorf("%s leads to %s", path, got)
		}
	}

	c.Refused(503, "outside", "GET", proxy+"/redirect?to=//other.test/", "")
	if _, got, err := dialStream(c, "/proxy/socket", "chat").ReadMessage(); string(got) != "chat" {
		t.Errorf("%q, %v", got, err)
	}

	request, _ := http.NewRequest("GET", c.URL+proxy+"/broken", nil)
	request.Header = c.Header
	if broken, err := c.HTTP.Do(request); err == nil {
		defer broken.Body.Close()
		if body, err := io.ReadAll(broken.Body); err == nil {
			t.Errorf("a broken answer seems whole: %q", body)
		}
	}

	c.Do("POST", services, `{metadata: {name: plain}, spec: {ports: [{port: 80}]}}`)
	slice := clusterparts.EndpointSlice{
		Service: "plain",
		Ports:   []clusterparts.EndpointPort{{Port: 8080}},
		Endpoints: []clusterparts.Endpoint{
			{Addr: netip.MustParseAddr(c.Get(talkerPath).At("status.podIP")), Ready: true},
		},
	}
	if _, err := c.Node("n1").Slices.Put(t.Context(), "default/plain", slice); err != nil {
		t.Fatal(err)
	}

	time.Sleep(time.Second)
	c.Refused(503, "no endpoints", "GET", services+"/plain/proxy/", "") // a bare address is not followed
	c.Refused(404, "not found", "GET", services+"/none/proxy/", "")
}

type oneTerminalSize struct{ isSent bool }

func (s *oneTerminalSize) Next() *remotecommand.TerminalSize {
	if s.isSent {
		return nil
	}
	s.isSent = true
	return &remotecommand.TerminalSize{Width: 120, Height: 40}
}

func TestStreamsWithClientGo(t *testing.T) {
	scale.Gate(t)

	c := servertest.Start(t, new(talker).config())
	startTalker(c)

	config, large := &rest.Config{Host: serveOnLoopback(c.Client)}, strings.Repeat("0123456789abcde\xff", 1<<17)
	address := func(path string) *url.URL { u, _ := url.Parse(config.Host + talkerPath + path); return u }
	for _, protocol := range []string{"WebSocket", "SPDY"} {
		for _, e := range []struct{ path, input, want string }{
			{"/exec?command=cat&stdin=1", large, large + "||<nil>"},
			{"/exec?command=x&stdin=1", "unread", "|unknown|command terminated with exit code 3"},
			{"/exec?command=size&tty=1", "", "true {120 40}||<nil>"},
			{"/attach?container=app", "", "attached||<nil>"},
		} {
			u := address(e.path + "&stdout=1&stderr=1")
			executor, _ := remotecommand.NewWebSocketExecutor(config, "GET", u.String())
			if protocol == "SPDY" {
				executor, _ = remotecommand.NewSPDYExecutor(config, "POST", u)
			}

			var stdout, stderr strings.Builder
			options := remotecommand.StreamOptions{
				Stdout:            &stdout,
				Stderr:            &stderr,
				Tty:               u.Query().Has("tty"),
				TerminalSizeQueue: &oneTerminalSize{},
			}
			if e.input != "" {
				options.Stdin = strings.NewReader(e.input)
			}

			err := executor.StreamWithContext(t.Context(), options)
			if got := fmt.Sprint(stdout.String(), "|", stderr.String(), "|", err); got != e.want {
				t.Errorf("%s %s: %.80q, %v", protocol, e.path, got, err)
			}
		}
	}

	transport, upgrader, _ := spdy.RoundTripperFor(config)
	tunnel, _ := portforward.NewSPDYOverWebsocketDialerForStreaming(address("/portforward"), config)
	for _, dialer := range []httpstream.Dialer{
		tunnel,
		spdy.NewDialerForStreaming(upgrader, &http.Client{Transport: transport}, "POST", address("/portforward")),
	} {
		stop, ready, ended := make(chan struct{}), make(chan struct{}), make(chan error)
		forwarder, _ := portforward.NewOnAddressesForStreaming(dialer, []string{"127.0.0.1"}, []string{":8080"}, stop,
			ready, nil, nil)
		go func() { ended <- forwarder.ForwardPorts() }()

		select {
		case <-ready:
		case err := <-ended:
			t.Fatal(err)
		}

		ports, _ := forwarder.GetPorts()
		client := c.With("Content-Type", "text/plain")
		client.URL, client.HTTP = fmt.Sprint("http://127.0.0.1:", ports[0].Local), &http.Client{
			Transport: &http.Transport{DisableKeepAlives: true},
		}
		for range 3 {
			if got := client.Do("PUT", "/", large).Body; !strings.HasPrefix(got, "PUT / "+large) {
				t.Errorf("%d bytes came back", len(got))
			}
		}

		close(stop)
		<-ended
	}
}

func TestMetricsForTop(t *testing.T) {
	servertest.Run(t, new(talker).config(), func(t *testing.T, c *servertest.Cluster) {
		const group, usage = "/apis/metrics.k8s.io/v1beta1/", "map[cpu:250m memory:64Mi]"
		startTalker(c)
		for _, e := range [][3]string{
			{"namespaces/default/pods/talker", "containers.0", "map[name:app usage:" + usage + "]"},
			{"nodes/n1", "metadata.name", "n1"},
			{"pods?labelSelector=app=talker", "items.#", "1"},
			{"pods?labelSelector=app=other", "items.#", "0"},
			{"namespaces/def/pods", "items.#", "0"},
			{"namespaces/default/pods/talk", "code", "404"},
			{"nodes", "kind", "NodeMetricsList"},
		} {
			if a := c.Try("GET", group+e[0], ""); a.At(e[1]) != e[2] {
				t.Errorf("%s: %s", e[0], a.Body)
			}
		}
	})
}

func TestNodeThatDoesNotAnswerHasNoMetrics(t *testing.T) {
	cfg := new(talker).config()
	cfg.Cluster.Workers = 1
	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		c.Partition("w1")
		c.Refused(404, "not found", "GET", "/apis/metrics.k8s.io/v1beta1/nodes/w1", "")
	})
}
