// Shards is a service whose counters are in memory, each on the copy that owns its shard. Any copy takes a request.
package main

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"os"
	"os/signal"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/shards"
)

var (
	name       = flag.String("name", "", "the `name` of this copy")
	dir        = flag.String("dir", "", "the `directory` of its data")
	listen     = flag.String("listen", "127.0.0.1:7001", "its `address`")
	join       = flag.String("join", "", "the `addresses` of other copies, with commas")
	expect     = flag.Int("expect", 3, "how many `copies` found the cluster")
	httpPort   = flag.String("http-port", "0", "the `port` for HTTP, on the host of -listen")
	hosts      = flag.String("hosts", "", "more `names` by which plain HTTP may reach loopback, with commas")
	secretFile = flag.String("secret-file", "", "the `file` with the secret that all copies share, for TLS")
	insecure   = flag.Bool("insecure", false, "listen beyond loopback without TLS, open to anybody")
	version    = flag.Bool("version", false, "print the version")
)

func main() {
	flag.Parse()
	if info, ok := debug.ReadBuildInfo(); ok && (*version || flag.Arg(0) == "version" || flag.Arg(0) == "help") {
		fmt.Println("shards", info.Main.Version, "(-h lists the flags)")
		return
	}

	cfg := raftstore.Config{Name: *name, Dir: *dir, Listen: *listen, BootstrapExpect: *expect, Insecure: *insecure}
	cfg.Join = strings.Fields(strings.ReplaceAll(*join, ",", " "))
	if *secretFile != "" {
		cfg.TLS = must(raftstore.LoadSecret(*name, *secretFile, nil))
	}
	store := must(raftstore.Open(cfg))

	// HTTP is on the store's host, so it is beyond loopback only with a secret or with -insecure, as the store is.
	port := must(net.Listen("tcp", net.JoinHostPort(store.Addr().Addr().String(), *httpPort)))
	url, config := "http://"+port.Addr().String(), shards.Config{Name: "counters", Shards: 12, Logger: slog.Default()}
	if *secretFile != "" {
		secure := must(raftstore.LoadSecret("shards", *secretFile, nil))
		port, url, config.Transport = tls.NewListener(port, secure), "https://"+port.Addr().String(), dialWith(secure)
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	group := must(shards.Open(ctx, store, config))

	byKey := group.Handler(func(r *http.Request) string { return r.PathValue("key") })
	http.Handle("/counts/{key}", byKey)
	http.Handle("/counts/{key}/events", byKey)
	http.HandleFunc("GET /stats", func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(group.Stats()) // fails only if the client has gone
	})
	server := &http.Server{Handler: http.HandlerFunc(keepWebPagesOut), ReadHeaderTimeout: time.Minute}
	go func() { log.Print(server.Serve(port)); stop() }() // a copy that cannot serve gives up its shards
	fmt.Println("serves", url)

	err := group.Run(ctx, shards.Member{Name: *name, Addr: url}, func(ctx context.Context, held *shards.Held) error {
		return serveShard(ctx, store, group, held)
	})

	// HTTP stops after the handover, since the others forward to this copy until then.
	stopping, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	must(0, errors.Join(err, server.Shutdown(stopping), store.GracefulStop(stopping)))
}

// serveShard loads a shard's counters, serves them until the shard is to go, and saves them.
func serveShard(ctx context.Context, store *raftstore.Store, group *shards.Group, held *shards.Held) error {
	c := &counters{counts: map[string]int64{}, changed: make(chan struct{})}
	for kv, err := range store.Range(ctx, raftstore.Range{Prefix: "/counts/"}) {
		if key := strings.TrimPrefix(kv.Key, "/counts/"); err == nil && group.ShardOf(key) == held.Shard() {
			c.counts[key], err = kv.Int()
		}
		if err != nil {
			return fmt.Errorf("loading: %w", err)
		}
	}

	mux := http.NewServeMux()
	mux.HandleFunc("POST /counts/{key}", c.increment)
	mux.HandleFunc("GET /counts/{key}", c.read)
	mux.HandleFunc("GET /counts/{key}/events", c.read)
	held.Serve(ctx, mux)

	saving, cancel := context.WithTimeout(context.WithoutCancel(ctx), 4*time.Second)
	defer cancel()
	return c.save(saving, store, held.Fence())
}

// counters are the state of one shard.
type counters struct {
	mu      sync.Mutex
	counts  map[string]int64
	changed chan struct{} // closed and replaced at each change
}

func (c *counters) increment(w http.ResponseWriter, r *http.Request) {
	key := r.PathValue("key")
	if len(key) > 1024 { // the store would reject the save
		http.Error(w, "a key has at most 1,024 bytes", http.StatusBadRequest)
		return
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.counts[key]++
	close(c.changed)
	c.changed = make(chan struct{})
	fmt.Fprintln(w, c.counts[key])
}

// read responds with a count. For the path of events it goes on with each new count, until the shard moves.
func (c *counters) read(w http.ResponseWriter, r *http.Request) {
	for sent := int64(-1); ; {
		c.mu.Lock()
		count, changed := c.counts[r.PathValue("key")], c.changed
		c.mu.Unlock()

		if count != sent {
			fmt.Fprintln(w, count)
			sent = count
		}
		if !strings.HasSuffix(r.Pattern, "/events") || http.NewResponseController(w).Flush() != nil {
			return
		}

		select {
		case <-changed:
		case <-r.Context().Done():
			return
		}
	}
}

// save is fenced, so a copy that has lost the shard without noticing overwrites nothing.
func (c *counters) save(ctx context.Context, store *raftstore.Store, fence raftstore.Cond) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	for keys := range slices.Chunk(slices.Collect(maps.Keys(c.counts)), 500) {
		_, err := store.Update(ctx, func(tx *raftstore.Tx) error {
			for _, key := range keys {
				tx.Put("/counts/"+key, fmt.Append(nil, c.counts[key]))
			}
			return nil
		}, raftstore.If(fence))
		if err != nil {
			return fmt.Errorf("saving: %w", err)
		}
	}
	return nil
}

// keepWebPagesOut guards a port without a login against other sites, and against names that were rebound to it.
func keepWebPagesOut(w http.ResponseWriter, r *http.Request) {
	local, _ := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
	if r.TLS == nil && !clusterparts.AllowsHost(local, r.Host, strings.Split(*hosts, ",")...) {
		http.Error(w, "this port serves only localhost, IP addresses and the names in -hosts", http.StatusForbidden)
		return
	}
	new(http.CrossOriginProtection).Handler(http.DefaultServeMux).ServeHTTP(w, r)
}

// dialWith connects with the secrets that the file has at that time, so that they can be replaced while copies run.
func dialWith(secure *tls.Config) *http.Transport {
	return &http.Transport{DialTLSContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
		current := must(secure.GetConfigForClient(&tls.ClientHelloInfo{})).Clone()
		current.ServerName = "shards"
		dialer := tls.Dialer{NetDialer: &net.Dialer{Timeout: 5 * time.Second}, Config: current}
		return dialer.DialContext(ctx, network, addr)
	}, MaxIdleConnsPerHost: 64}
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}
