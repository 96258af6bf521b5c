package client_test

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

var (
	oldSecret, newSecret = rand.Text(), rand.Text()
	rotationSteps        = []string{oldSecret + "\n" + newSecret, newSecret + "\n" + oldSecret, newSecret}
)

// secretDelay is the time in which a changed file takes effect.
const secretDelay = 3 * time.Second

// secretFiles is a directory with a file of secrets for each node and client.
type secretFiles string

func (dir secretFiles) write(name, text string) string {
	path := filepath.Join(string(dir), name)
	return must(path, os.WriteFile(path, []byte(text), 0o600))
}

func (dir secretFiles) load(name, text string) *tls.Config {
	return must(raftstore.LoadSecret(name, dir.write(name, text), nil))
}

func (dir secretFiles) forNodes(text string) raftstoretest.Option {
	return raftstoretest.Configure(func(cfg *raftstore.Config) { cfg.TLS = dir.load(cfg.Name, text) })
}

type putFunc func(context.Context, string, []byte, ...raftstore.WriteOption) (raftstore.Revision, error)

// keepWriting puts key until ctx ends. Each put must succeed soon, and be applied once.
func (l *lab) keepWriting(ctx context.Context, put putFunc, key string) {
	puts := 0
	for ; ctx.Err() == nil; puts++ {
		if _, err := put(l.within(2*time.Second), key, nil); err != nil {
			l.Errorf("put %d through %s: %v", puts, key, err)
			return
		}
	}

	if got := must(l.Leader().Get(l.ctx, key)).Version; int(got) != puts {
		l.Errorf("%d puts through %s were applied %d times", puts, key, got)
	}
}

func TestSecretIsReplacedUnderWrites(t *testing.T) {
	scale.Gate(t)

	for first := range 4 {
		files := secretFiles(t.TempDir())
		inLab(t, 3, func(l *lab) {
			// With slow links, writes are under way whenever a connection is closed.
			hosts := append(l.Names(), "app")
			for _, from := range hosts {
				for _, to := range hosts {
					l.Delay(from, to, 15*time.Millisecond)
				}
			}

			app := l.openClient(client.Config{TLS: files.load("app", oldSecret)}, l.Names()...)
			term := l.Leader().Stats().Term

			var writers sync.WaitGroup
			ctx, stop := context.WithCancel(l.ctx)
			writers.Go(func() { l.keepWriting(ctx, app.Put, "app") })
			for _, name := range l.Names() {
				writers.Go(func() { l.keepWriting(ctx, l.Node(name).Put, name) })
			}

			for _, step := range rotationSteps {
				// Open connections would hide that two steps do not fit together.
				ahead := l.openClient(client.Config{TLS: must(raftstore.SecretTLS("ahead", step))}, "n0")
				if err := ahead.WaitReady(l.ctx); err != nil {
					l.Errorf("a client that is one step ahead: %v", err)
				}
				ahead.Close()

				for i := range hosts {
					files.write(hosts[(first+i)%len(hosts)], step)
					time.Sleep(time.Duration(first) * 700 * time.Millisecond)
				}
				time.Sleep(secretDelay)
			}

			stop()
			writers.Wait()
			for _, store := range l.Stores() {
				if s := store.Stats(); s.Term != term || s.RefusedCertificates > 0 {
					l.Errorf("%s: term %d became %d, %d refusals", s.Name, term, s.Term, s.RefusedCertificates)
				}
			}
		}, files.forNodes(oldSecret))
	}
}

func TestWithdrawnSecretLosesItsConnections(t *testing.T) {
	scale.Gate(t)

	files := secretFiles(t.TempDir())
	inLab(t, 3, func(l *lab) {
		behind := l.followerName()
		others := l.othersThan(behind)
		oldClient := l.openClient(client.Config{TLS: files.load("old", oldSecret), OnlyServers: true}, others[0])
		newClient := l.openClient(client.Config{TLS: files.load("new", oldSecret), OnlyServers: true}, behind)
		l.check(oldClient.WaitReady(l.ctx))
		l.check(newClient.WaitReady(l.ctx))

		for _, step := range rotationSteps {
			for _, name := range append(others, "new") {
				files.write(name, step)
			}
			time.Sleep(secretDelay)
		}

		must(l.Node(others[0]).Put(l.ctx, "news", nil))
		_, err := oldClient.Get(l.within(3*time.Second), "news")
		l.expectError("a client with the old secret", err, raftstore.ErrCertificate)
		_, err = newClient.Get(l.within(3*time.Second), "news", raftstore.Local())
		l.expectError("a client of a node with the old secret", err, raftstore.ErrCertificate)
		_, err = l.Node(behind).Get(l.ctx, "news", raftstore.Local())
		l.expectError("a node with the old secret", err, raftstore.ErrNotFound)

		files.write(behind, newSecret)
		must(newClient.Get(l.ctx, "news"))
	}, files.forNodes(oldSecret))
}

func TestWrongSecretIsNamedOnBothSides(t *testing.T) {
	scale.Gate(t)

	const none, ca = "none", "CA"
	tlsOf := func(name, kind string) *tls.Config {
		switch kind {
		case none:
			return nil
		case ca:
			return issueTLS(newAuthority(), name)
		}
		return must(raftstore.SecretTLS(name, kind))
	}

	for name, c := range map[string]struct{ server, caller, serverSays, callerSays string }{
		"another secret":  {oldSecret, newSecret, "wrong secret", "wrong secret"},
		"a skipped step":  {oldSecret, rotationSteps[1], "wrong secret", "wrong secret"},
		"caller has none": {oldSecret, none, "the other side has none", "needs the shared secret"},
		"server has none": {none, oldSecret, "has no shared secret", "the other side has none"},
		"caller has a CA": {oldSecret, ca, "another one, or a CA", "the other side has a shared secret"},
		"server has a CA": {ca, oldSecret, "expects a shared secret", "the other side has a certificate of a CA"},
	} {
		var log strings.Builder
		inLab(t, 1, func(l *lab) {
			app := l.openClient(client.Config{TLS: tlsOf("app", c.caller)}, "n0")
			node := l.Node(l.Add(nil))

			for _, err := range []error{errorOf(app.Get(l.ctx, "k")), node.WaitReady(l.within(2 * time.Second))} {
				l.expectError(name, err, raftstore.ErrCertificate)
				if !strings.Contains(fmt.Sprint(err), c.callerSays) {
					l.Errorf("%s: the caller says: %v", name, err)
				}
			}
		}, raftstoretest.Configure(func(cfg *raftstore.Config) {
			if cfg.Name != "n0" {
				cfg.TLS = tlsOf(cfg.Name, c.caller)
				return
			}
			cfg.TLS, cfg.Logger = tlsOf(cfg.Name, c.server), slog.New(slog.NewTextHandler(&log, nil))
		}))

		if !strings.Contains(log.String(), c.serverSays) || strings.Contains(log.String(), oldSecret) {
			t.Errorf("%s: the server says:\n%s", name, &log)
		}
	}
}

func TestVoterWithAWrongSecretWarnsAgainstRecovery(t *testing.T) {
	scale.Gate(t)

	file := filepath.Join(t.TempDir(), "secret")
	setSecret := func(secret string) {
		if err := os.WriteFile(file, []byte(secret), 0o600); err != nil {
			t.Error(err)
		}
	}

	setSecret(oldSecret)
	inLab(t, 3, func(l *lab) {
		setSecret(newSecret)
		time.Sleep(20 * time.Second)

		err := l.Node("n2").WaitReady(l.within(time.Second))
		if !strings.Contains(fmt.Sprint(err), "do not recover") {
			l.Errorf("the node says: %v", err)
		}
	}, raftstoretest.Configure(func(cfg *raftstore.Config) {
		cfg.TLS = must(raftstore.SecretTLS(cfg.Name, oldSecret))
		if cfg.Name == "n2" {
			cfg.TLS = must(raftstore.LoadSecret(cfg.Name, file, nil))
		}
	}))
}

func TestSecretExcludesPermissions(t *testing.T) {
	store, err := raftstore.Open(raftstore.Config{
		Name: "n0", Dir: t.TempDir(), BootstrapExpect: 1,
		TLS:         must(raftstore.SecretTLS("n0", oldSecret)).Clone(),
		Permissions: raftstore.Permissions{{Name: "n0", Write: []string{""}}},
	})
	if err == nil {
		store.Close()
	}

	if fault, ok := errors.AsType[*clusterparts.FieldError](err); !ok || fault.Path != "Permissions" {
		t.Errorf("got %v, want a FieldError for Permissions", err)
	}
}
