// Proxy is the single-core server of the gateway rows: ours, or a bare httputil.ReverseProxy.
//
// Its arguments are the address to serve, the backends' addresses joined by commas, the number of hosts, and the access
// log. It prints a figure at startup and for each line of input.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"runtime"
	"runtime/debug"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/bench/contender"
	"github.com/clusterparts/clusterparts/service/gateway"
)

const routesPerHost = 10

type settings struct {
	addr      string
	backends  []string
	hosts     int
	accessLog string
}

func main() {
	runtime.GOMAXPROCS(1)
	contender.Main(map[string]contender.Work{
		"ours":              withSettings(serveOurs),
		"reload":            withSettings(serveAndReload),
		"bare":              withSettings(serveBare),
		"reload-cycles":     withSettings(serveByCycles),
		"match":             withSettings(func(s settings) error { return timeMatches(s, s.hosts*routesPerHost) }),
		"match-few":         withSettings(func(s settings) error { return timeMatches(s, 100) }),
		"match-allocations": withSettings(countMatchAllocations),
	})
}

func withSettings(work func(settings) error) contender.Work {
	return func(_ context.Context, args []string) (contender.Figures, error) {
		hosts, err := strconv.Atoi(args[2])
		if err == nil {
			err = work(settings{addr: args[0], backends: strings.Split(args[1], ","), hosts: hosts, accessLog: args[3]})
		}
		return contender.Figures{}, err
	}
}

// runTurns calls turn and prints its figure, at once and for each line of input.
func runTurns(turn func() (float64, error)) error {
	for lines := bufio.NewScanner(os.Stdin); ; {
		figure, err := turn()
		if err != nil {
			return err
		}
		fmt.Println(figure)
		if !lines.Scan() {
			return lines.Err()
		}
	}
}

// releaseGarbage is a turn after which the resident memory is what the process needs.
func releaseGarbage() (float64, error) {
	runtime.GC() // a sync.Pool takes two collections to empty
	debug.FreeOSMemory()
	return 0, nil
}

// newSpec returns routes that each have a rate limit by client address, which never refuses. No two versions have a
// route in common.
func newSpec(s settings, version int) gateway.Spec {
	spec := gateway.Spec{Listeners: []gateway.Listener{{Name: "http", Addr: s.addr}}}
	spec.Routes = make([]gateway.Route, 0, s.hosts*routesPerHost)
	for host := range s.hosts {
		for path := range routesPerHost {
			spec.Routes = append(spec.Routes, gateway.Route{
				Name:     fmt.Sprintf("h%d-r%d-v%d", host, path, version),
				Hosts:    []string{fmt.Sprintf("h%d.example.test", host)},
				Matches:  []gateway.Match{{Prefix: fmt.Sprintf("/api/r%d/", path)}},
				Backends: []gateway.Backend{{Addrs: s.backends}},
				RateLimits: []gateway.RateLimit{
					{Name: "clients", By: gateway.RequestKey{Address: true}, Requests: 1_000_000},
				},
			})
		}
	}

	return spec
}

// withGateway serves with an access log in JSON, which is buffered as that of nginx is. Caddy and HAProxy have no such
// setting.
func withGateway(s settings, use func(*gateway.Gateway) error) error {
	routes, err := gateway.NewRoutes(newSpec(s, 0))
	if err != nil {
		return err
	}

	log, err := os.Create(s.accessLog)
	if err != nil {
		return err
	}
	defer log.Close()

	g, err := gateway.Open(gateway.Config{
		Routes:    routes,
		AccessLog: slog.New(gateway.NewJSONHandler(gateway.NewLogBuffer(log))),
	})
	if err != nil {
		return err
	}

	return errors.Join(use(g), g.Close())
}

func serveOurs(s settings) error {
	return withGateway(s, func(*gateway.Gateway) error { return runTurns(releaseGarbage) })
}

// newReloader returns a function that replaces all routes.
func newReloader(s settings) func(*gateway.Gateway) error {
	current, next := newSpec(s, 0), newSpec(s, 1)
	return func(g *gateway.Gateway) error {
		routes, err := gateway.NewRoutes(next)
		if err != nil {
			return err
		}
		current, next = next, current
		return g.SetRoutes(routes)
	}
}

// serveAndReload replaces all routes in each turn, whose figure is the milliseconds for checking, compiling and storing
// them.
func serveAndReload(s settings) error {
	reload := newReloader(s)
	return withGateway(s, func(g *gateway.Gateway) error {
		return runTurns(func() (float64, error) {
			start := time.Now()
			err := reload(g)
			return time.Since(start).Seconds() * 1000, err
		})
	})
}

// longestCycle ends a turn when the requests have stopped.
const longestCycle = time.Minute

// serveByCycles ends each turn but the one at startup with a garbage collection that has come by itself. Every second
// one replaces all routes until then, again and again. The figure is the number of reloads.
func serveByCycles(s settings) error {
	reload, turn := newReloader(s), -1
	return withGateway(s, func(g *gateway.Gateway) error {
		return runTurns(func() (reloads float64, err error) {
			turn++
			if turn == 0 {
				return 0, nil
			}

			collected, end := context.WithTimeout(context.Background(), longestCycle)
			defer end()

			runtime.AddCleanup(new(*byte), func(end context.CancelFunc) { end() }, end)
			for ; turn%2 == 1 && collected.Err() == nil; reloads++ {
				if err := reload(g); err != nil {
					return 0, err
				}
			}

			<-collected.Done()
			if errors.Is(collected.Err(), context.DeadlineExceeded) {
				return 0, fmt.Errorf("no garbage collection within %v", longestCycle)
			}

			return reloads, nil
		})
	})
}

// newMatchPass returns a function that matches as many requests as there are routes, for so many distinct routes in
// random order. With all of them, the table is not in the processor's nearest caches. The request itself is, as in a
// server that has just parsed it.
func newMatchPass(s settings, distinct int) (pass func() error, matches float64, err error) {
	spec := newSpec(s, 0)
	routes, err := gateway.NewRoutes(spec)
	if err != nil {
		return nil, 0, err
	}

	type question struct{ host, path, route string }
	var questions []question
	order := rand.Perm(len(spec.Routes))
	for i := range order {
		r := spec.Routes[order[i%distinct]]
		questions = append(questions, question{strings.Clone(r.Hosts[0]), r.Matches[0].Prefix + "items/42", r.Name})
	}

	request := &http.Request{Method: http.MethodGet, URL: &url.URL{}, Header: http.Header{}}
	return func() error {
		for _, q := range questions {
			request.Host, request.URL.Path = q.host, q.path
			if route, _ := routes.Match("http", request); route != q.route {
				return fmt.Errorf("%s%s matches %q, want %q", q.host, q.path, route, q.route)
			}
		}
		return nil
	}, float64(len(questions)), nil
}

// timeMatches has the nanoseconds of a match as its figure.
func timeMatches(s settings, distinct int) error {
	pass, matches, err := newMatchPass(s, distinct)
	if err != nil {
		return err
	}

	runtime.GC()
	return runTurns(func() (float64, error) {
		start := time.Now()
		err := pass()
		return float64(time.Since(start).Nanoseconds()) / matches, err
	})
}

func countMatchAllocations(s settings) error {
	pass, matches, err := newMatchPass(s, s.hosts*routesPerHost)
	if err != nil {
		return err
	}

	runtime.GC()
	return runTurns(func() (float64, error) {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		err := pass()
		runtime.ReadMemStats(&after)
		return float64(after.Mallocs-before.Mallocs) / matches, err
	})
}

type copyBuffer = [32 << 10]byte

// bufferPool is a httputil.BufferPool that does not allocate.
type bufferPool struct{ pool sync.Pool }

func (p *bufferPool) Put(b []byte) { p.pool.Put((*copyBuffer)(b)) }

func (p *bufferPool) Get() []byte {
	if b, ok := p.pool.Get().(*copyBuffer); ok {
		return b[:]
	}
	return new(copyBuffer)[:]
}

// serveBare sends all requests to the backends in turn. It has no routes, limits, timeouts or log.
func serveBare(s settings) error {
	l, err := net.Listen("tcp", s.addr)
	if err != nil {
		return err
	}

	var requests atomic.Uint64
	server := &http.Server{Handler: &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL.Scheme, r.Out.URL.Host = "http", s.backends[requests.Add(1)%uint64(len(s.backends))]
			r.SetXForwarded()
		},
		Transport:  &http.Transport{MaxIdleConnsPerHost: 256, DisableCompression: true},
		BufferPool: &bufferPool{},
	}}

	go server.Serve(l) //nolint:errcheck // ends with Close
	return errors.Join(runTurns(releaseGarbage), server.Close())
}
