package shards_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/shards"
)

// process is a member that serves HTTP through Handler, by the key in the query, and stops as the guide says.
type process struct {
	*shards.Group
	name, url string
	store     savingStore
	server    *http.Server
	stop      context.CancelFunc
	done      chan struct{}
	err       error // of Run and of the server's Shutdown
}

type savingStore interface {
	store
	Get(ctx context.Context, key string, opts ...raftstore.ReadOption) (raftstore.KV, error)
}

// processSettings are optional.
type processSettings struct {
	member    shards.Member
	config    shards.Config
	lacksH2C  bool
	isRouter  bool // it is no member
	endsStore bool // its replica stops with it
}

type shardFunc = func(ctx context.Context, p *process, held *shards.Held) error

// serving returns a function that serves with one handler, and saves nothing.
func serving(handler http.HandlerFunc) shardFunc {
	return func(ctx context.Context, _ *process, held *shards.Held) error {
		held.Serve(ctx, handler)
		return nil
	}
}

type middlewareKey struct{}

// startProcess runs on the node of its name, or else as a client.
func (l *lab) startProcess(name string, settings processSettings, f shardFunc) *process {
	l.Helper()
	p := &process{name: name, done: make(chan struct{})}
	if slices.Contains(l.Names(), name) {
		p.store = l.Node(name)
	} else {
		p.store = l.openClient(name)
	}

	config := settings.config
	config.Name, config.Shards, config.Transport = "g", l.shards, l.transport(name)
	var err error
	p.Group, err = shards.Open(l.Context(), p.store, config)
	l.check(err)

	listener, err := l.Network(name).Listen(l.Context(), "tcp", ":80")
	l.check(err)
	p.url = "http://" + listener.Addr().String()

	byKey := p.Handler(func(r *http.Request) string { return r.URL.Query().Get("key") })
	p.server = &http.Server{Protocols: new(http.Protocols)}
	p.server.Protocols.SetHTTP1(true)
	p.server.Protocols.SetUnencryptedHTTP2(!settings.lacksH2C)
	p.server.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		byKey.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), middlewareKey{}, name)))
	})
	go p.server.Serve(listener)

	var ctx context.Context
	ctx, p.stop = context.WithCancel(l.Context())
	go func() {
		defer close(p.done)
		p.run(ctx, settings, f)
	}()
	l.Cleanup(func() { <-p.done })
	return p
}

func (p *process) run(ctx context.Context, settings processSettings, f shardFunc) {
	if settings.isRouter {
		<-ctx.Done()
	} else {
		settings.member.Name, settings.member.Addr = p.name, p.url
		p.err = p.Run(ctx, settings.member, func(ctx context.Context, h *shards.Held) error { return f(ctx, p, h) })
	}

	stopping, cancel := context.WithTimeout(context.WithoutCancel(ctx), 20*time.Second)
	defer cancel()

	p.err = errors.Join(p.err, p.server.Shutdown(stopping), p.server.Close(), p.Close())
	if replica, ok := p.store.(*raftstore.Store); ok && settings.endsStore {
		p.err = errors.Join(p.err, replica.GracefulStop(stopping))
	}
}

func (p *process) shutDown() error {
	p.stop()
	<-p.done
	return p.err
}

// settle waits until these processes are the members, and no shard is on its way.
func (l *lab) settle(members ...*process) {
	l.Helper()
	l.Until("the members have settled", func() bool {
		local := 0
		for _, p := range members {
			s := p.Stats()
			if s.Members != len(members) || s.Moving+s.Unowned > 0 {
				return false
			}
			local += s.Local
		}
		return local == l.shards
	})
}

// keyOf returns one whose shard a process owns.
func (p *process) keyOf() string {
	for i := 0; ; i++ {
		if owner, _ := p.Owner(fmt.Sprint(i)); owner.Held != nil {
			return fmt.Sprint(i)
		}
	}
}

// browser returns a client with one major version of HTTP.
func (l *lab) browser(version int) *http.Client {
	transport := l.transport("browser")
	transport.Protocols = new(http.Protocols)
	transport.Protocols.SetHTTP1(version == 1)
	transport.Protocols.SetUnencryptedHTTP2(version == 2)
	return &http.Client{Transport: transport}
}

// post returns the status 0 and the error's text if the response is broken.
func post(client *http.Client, url string, body io.Reader) (status int, text string) {
	response, err := client.Post(url, "text/plain", body)
	if err != nil {
		return 0, err.Error()
	}
	defer response.Body.Close()

	all, err := io.ReadAll(response.Body)
	if err != nil {
		return 0, err.Error()
	}
	return response.StatusCode, string(all)
}

// journal is a service whose shards keep the words that are posted to them in memory, and save them at the end.
type journal struct {
	load, work, save func(shard int) time.Duration

	mu     sync.Mutex
	served map[string]int // by word
}

func journalKey(shard int) string { return fmt.Sprint("/journal/", shard) }

func (j *journal) serveShard(ctx context.Context, p *process, held *shards.Held) error {
	time.Sleep(j.load(held.Shard()))
	kv, err := p.store.Get(ctx, journalKey(held.Shard()))
	if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return err
	}

	words := strings.Fields(string(kv.Value))
	held.Serve(ctx, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet {
			fmt.Fprintln(w, held.Token())
			w.(http.Flusher).Flush()
			<-r.Context().Done()
			return
		}

		word, _ := io.ReadAll(r.Body)
		time.Sleep(j.work(held.Shard()))
		j.mu.Lock()
		defer j.mu.Unlock()
		j.served[string(word)]++
		words = append(words, string(word))
	}))

	j.mu.Lock()
	saved := strings.Join(words, " ")
	j.mu.Unlock()

	time.Sleep(j.save(held.Shard()))
	saving, cancel := context.WithTimeout(context.WithoutCancel(ctx), 4*time.Second)
	defer cancel()
	_, err = p.store.Put(saving, journalKey(held.Shard()), []byte(saved), raftstore.If(held.Fence()))
	return err
}
