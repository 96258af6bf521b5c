package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// The routes are those of embedded/proxy.
const routesPerHost = 10

func routeHost(i int) string   { return fmt.Sprintf("h%d.example.test", i) }
func routePrefix(i int) string { return fmt.Sprintf("/api/r%d/", i) }

// proxySetup is what each proxy is started with.
type proxySetup struct {
	core     int
	hosts    int
	backends []string

	addr, dir string // set by startProxy
}

func (s proxySetup) accessLogPath() string { return filepath.Join(s.dir, "access.log") }

// peerProxy is a proxy that peers/build provides. All have our routes, set X-Forwarded-For, keep their connections to
// the backends, and write a line to a file for each request. None has a rate limit, which is in their favour.
type peerProxy struct {
	root, program string // the program's path is within root
	configure     func(proxySetup) (files map[string]string, args []string)
}

var peerProxies = map[string]peerProxy{
	caddyProxy:   {"caddy", "bin/caddy", configureCaddy},
	nginxProxy:   {"nginx", "usr/sbin/nginx", configureNginx},
	haproxyProxy: {"haproxy", "usr/sbin/haproxy", configureHAProxy},
}

func isProxyBuilt(name string) bool {
	peer, ok := peerProxies[name]
	_, err := os.Stat(filepath.Join(peerPath(peer.root), peer.program))
	return !ok || err == nil
}

// configureCaddy uses a named route, so that all routes share one pool of connections. Without the admin endpoint and
// automatic HTTPS, Caddy contacts nothing but the backends.
func configureCaddy(s proxySetup) (map[string]string, []string) {
	ip, port, _ := strings.Cut(s.addr, ":")
	var b strings.Builder
	fmt.Fprintf(&b, `{
	admin off
	auto_https off
	persist_config off
	default_bind %s
	log access {
		include http.log.access
		output file %s {
			roll_disabled
		}
	}
}
&(backends) {
	reverse_proxy %s {
		transport http {
			keepalive_idle_conns_per_host 256
			compression off
		}
	}
}
`, ip, s.accessLogPath(), strings.Join(s.backends, " "))

	for host := range s.hosts {
		fmt.Fprintf(&b, "http://%s:%s {\n\tlog\n", routeHost(host), port)
		for path := range routesPerHost {
			fmt.Fprintf(&b, "\tinvoke %s* backends\n", routePrefix(path))
		}
		b.WriteString("\trespond 404\n}\n")
	}

	return map[string]string{"Caddyfile": b.String()}, []string{"run", "--config", "Caddyfile"}
}

// configureNginx has one worker and no master. Its buffers hold the largest response, which would otherwise go through
// a file.
func configureNginx(s proxySetup) (map[string]string, []string) {
	var b strings.Builder
	fmt.Fprintf(&b, `daemon off;
master_process off;
pid nginx.pid;
events { worker_connections 2048; }
http {
	access_log %s combined buffer=64k flush=100ms;
	client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp; uwsgi_temp_path temp; scgi_temp_path temp;
	keepalive_requests 1000000;
	proxy_http_version 1.1;
	proxy_set_header Connection "";
	proxy_set_header Host $host;
	proxy_set_header X-Forwarded-For $remote_addr;
	proxy_buffers 4 32k;
	upstream backends { server %s; keepalive 512; keepalive_requests 1000000; }
`, s.accessLogPath(), strings.Join(s.backends, "; server "))

	for host := range s.hosts {
		fmt.Fprintf(&b, "\tserver {\n\t\tlisten %s;\n\t\tserver_name %s;\n\t\tlocation / { return 404; }\n",
			s.addr, routeHost(host))
		for path := range routesPerHost {
			fmt.Fprintf(&b, "\t\tlocation %s { proxy_pass http://backends; }\n", routePrefix(path))
		}
		b.WriteString("\t}\n")
	}

	return map[string]string{"nginx.conf": b.String() + "}\n"}, []string{
		"-p", s.dir, "-c", "nginx.conf", "-e", "stderr",
	}
}

// configureHAProxy routes by a map of host and path. Its access log is its standard output.
func configureHAProxy(s proxySetup) (map[string]string, []string) {
	config := fmt.Sprintf(`global
	nbthread 1
	maxconn 1024
	log stdout format raw local0
defaults
	mode http
	timeout connect 5s
	timeout client 60s
	timeout server 60s
frontend clients
	bind %s
	log global
	option httplog
	option forwardfor
	use_backend %%[base,map_beg(routes.map,unrouted)]
backend unrouted
	http-request return status 404
backend backends
	balance roundrobin
	http-reuse always
`, s.addr)

	for i, addr := range s.backends {
		config += fmt.Sprintf("\tserver s%d %s\n", i, addr)
	}

	var routes strings.Builder
	for route := range s.hosts * routesPerHost {
		fmt.Fprintf(&routes, "%s%s backends\n", routeHost(route/routesPerHost), routePrefix(route%routesPerHost))
	}

	return map[string]string{"haproxy.cfg": config, "routes.map": routes.String()}, []string{"-db", "-f", "haproxy.cfg"}
}

// proxyProcess is a proxy that runs on one core.
type proxyProcess struct {
	proxySetup
	pid  int
	stop func() error
}

// startProxy starts one of peerProxies, or else that work of embedded/proxy.
func startProxy(ctx context.Context, name string, s proxySetup) (_ *proxyProcess, err error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}

	s.addr = l.Addr().String()
	l.Close()

	s.dir, err = scratchDir()
	if err != nil {
		return nil, err
	}

	if peer, ok := peerProxies[name]; ok {
		return peer.start(ctx, s)
	}

	path, err := buildProgram(ctx, "./embedded/proxy")
	if err != nil {
		return nil, err
	}

	var worker *workerProcess
	if err := runOnCore(s.core, func() (err error) {
		worker, err = startWorker(ctx, path, name, s.addr, strings.Join(s.backends, ","), strconv.Itoa(s.hosts),
			s.accessLogPath())
		return err
	}); err != nil {
		return nil, err
	}

	return &proxyProcess{proxySetup: s, pid: worker.cmd.Process.Pid, stop: worker.close}, nil
}

func (p *proxyProcess) close() error { return errors.Join(p.stop(), os.RemoveAll(p.dir)) }

func (peer peerProxy) start(ctx context.Context, s proxySetup) (*proxyProcess, error) {
	root, err := filepath.Abs(peerPath(peer.root))
	if err != nil {
		return nil, err
	}

	libraries, err := filepath.Glob(filepath.Join(root, "usr/lib/*-linux-gnu"))
	if err != nil {
		return nil, err
	}

	files, args := peer.configure(s)
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(s.dir, name), []byte(text), 0o600); err != nil {
			return nil, err
		}
	}

	log, err := os.OpenFile(s.accessLogPath(), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return nil, err
	}
	defer log.Close()

	var printed bytes.Buffer
	cmd := exec.CommandContext(ctx, filepath.Join(root, peer.program), args...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = s.dir, log, &printed

	cmd.Env = []string{"GOMAXPROCS=1", "HOME=" + s.dir, "LD_LIBRARY_PATH=" + strings.Join(libraries, ":")}
	if err := runOnCore(s.core, cmd.Start); err != nil {
		return nil, err
	}

	p := &proxyProcess{
		proxySetup: s,
		pid:        cmd.Process.Pid,
		stop:       func() error { return errors.Join(cmd.Process.Kill(), ignoreKilled(cmd.Wait())) },
	}
	if err := waitForNotFound(ctx, s.addr); err != nil {
		err = errors.Join(err, p.close())
		return nil, fmt.Errorf("%w: %s", err, outputTail(printed.Bytes()))
	}

	return p, nil
}

// waitForNotFound waits until a proxy answers, and checks that it routes: a path without a route must get 404.
func waitForNotFound(ctx context.Context, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()

	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+addr+"/api/unrouted", nil)
	if err != nil {
		return err
	}

	request.Host, request.Close = routeHost(0), true
	for {
		response, err := new(http.Transport).RoundTrip(request)
		if err == nil {
			response.Body.Close()
			if response.StatusCode != http.StatusNotFound {
				return fmt.Errorf("a path without a route gets %s", response.Status)
			}
			return nil
		}

		if ctx.Err() != nil {
			return err
		}

		time.Sleep(50 * time.Millisecond)
	}
}

// readMemory returns a field of /proc/PID/status, such as VmRSS, in bytes.
func (p *proxyProcess) readMemory(field string) (float64, error) {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.pid))
	if err != nil {
		return 0, err
	}
	var kiB float64
	_, rest, _ := strings.Cut(string(status), "\n"+field+":")
	_, err = fmt.Sscan(rest, &kiB)
	return kiB * 1024, prefixError(field, err)
}

// checkAccessLog fails if requests were not logged. The last lines may still be on their way.
func (p *proxyProcess) checkAccessLog(requests int) error {
	log, err := os.ReadFile(p.accessLogPath())
	if lines := bytes.Count(log, []byte("\n")); err == nil && lines < requests*99/100 {
		return fmt.Errorf("the access log has %d lines for %d requests", lines, requests)
	}
	return err
}
