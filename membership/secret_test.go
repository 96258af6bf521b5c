package membership_test

import (
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/membership"
)

var (
	oldSecret, newSecret = rand.Text(), rand.Text()
	secretSteps          = []string{oldSecret + "\n" + newSecret, newSecret + "\n" + oldSecret, newSecret}
)

// enableSecretFiles gives each member a file of its own with oldSecret. write changes a member's file.
func (c *cluster) enableSecretFiles() (write func(name, text string)) {
	dir := c.t.TempDir()
	write = func(name, text string) { c.must(os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600)) }

	c.edit = func(cfg *membership.Config) {
		write(cfg.Name, oldSecret)
		secured, err := membership.LoadSecret(cfg.Name, filepath.Join(dir, cfg.Name), nil)
		c.must(err)
		cfg.TLS = secured
	}

	return write
}

func (c *cluster) withSecret(secret string) func(*membership.Config) {
	return func(cfg *membership.Config) {
		secured, err := membership.SecretTLS(cfg.Name, secret)
		c.must(err)
		cfg.TLS = secured
	}
}

func TestSecretIsReplacedWithoutSuspicion(t *testing.T) {
	scale.Gate(t)

	simulate(t, 1, lan, func(c *cluster) {
		write := c.enableSecretFiles()
		c.form(4, 3, 0, 3*time.Second)

		for first, step := range secretSteps {
			for i := range c.nodes {
				n := c.nodes[(first+i)%len(c.nodes)]
				write(n.name, step)
				time.Sleep(3 * time.Second)

				c.must(n.Set(func(a *membership.Attributes) { a.Cordoned = !a.Cordoned }))
				c.within(time.Second, "an update", c.converged)
			}
		}

		c.open("late", "late", c.seeds(1), c.withSecret(newSecret))
		c.within(time.Second, "a join with the new secret", c.converged)

		for _, n := range c.nodes {
			if s := n.Stats(); s.BadKey+s.BadIdentity > 0 || !s.Encrypts || s.AcceptsPlaintext {
				t.Errorf("%s: %+v", n.name, s)
			}
			for _, other := range c.nodes {
				if n.saw(other.name, membership.Suspect) {
					t.Errorf("%s suspected %s", n.name, other.name)
				}
			}
		}
	})
}

func TestSecretIsReplacedByRestarts(t *testing.T) {
	scale.Gate(t)

	simulate(t, 1, lan, func(c *cluster) {
		c.edit = c.withSecret(oldSecret)
		c.form(3, 3, 0, 3*time.Second)

		for _, step := range secretSteps {
			c.edit = c.withSecret(step)
			for _, n := range c.up() {
				n.down = true
				c.must(n.Shutdown(c.t.Context()))
				c.open(n.name, n.host, c.seeds(3))
				c.within(time.Second, "a restart", c.converged)
			}
		}

		for _, n := range c.up() {
			if s := n.Stats(); s.BadKey+s.BadIdentity > 0 {
				t.Errorf("%s: %+v", n.name, s)
			}
		}
	})
}

func TestWithdrawnSecretLosesItsGossip(t *testing.T) {
	scale.Gate(t)

	simulate(t, 1, lan, func(c *cluster) {
		write := c.enableSecretFiles()
		c.form(3, 3, 0, 3*time.Second)
		a, b, behind := c.nodes[0], c.nodes[1], c.nodes[2]

		for _, step := range secretSteps {
			write(a.name, step)
			write(b.name, step)
			time.Sleep(3 * time.Second)
		}

		for _, n := range c.nodes {
			c.must(n.Set(func(a *membership.Attributes) { a.Cordoned = true }))
		}
		time.Sleep(time.Minute)

		for from, to := range map[*node]*node{a: behind, behind: a} {
			if seen, _ := to.Member(from.name); seen.State != membership.Failed || seen.Attributes.Cordoned {
				t.Errorf("%s sees %+v", to.name, seen)
			}
		}

		write(behind.name, newSecret)
		c.within(time.Minute, "the return", c.converged)
	})
}

func TestWrongSecretIsNamedOnBothSides(t *testing.T) {
	scale.Gate(t)

	const none, ca = "none", "CA"
	for name, test := range map[string]struct {
		seed, joiner, cause string
		want                error
	}{
		"another secret":  {oldSecret, newSecret, "wrong secret", membership.ErrCertificate},
		"a skipped step":  {oldSecret, secretSteps[1], "wrong secret", membership.ErrCertificate},
		"joiner has none": {oldSecret, none, "shared secret", membership.ErrNoIdentity},
		"seed has none":   {none, oldSecret, "shared secret", membership.ErrNoIdentity},
		"joiner has a CA": {oldSecret, ca, "shared secret", membership.ErrCertificate},
		"seed has a CA":   {ca, oldSecret, "shared secret", membership.ErrCertificate},
	} {
		var log strings.Builder
		simulate(t, 1, lan, func(c *cluster) {
			with := func(kind string) func(*membership.Config) {
				switch kind {
				case none:
					return func(*membership.Config) {}
				case ca:
					return func(cfg *membership.Config) { cfg.TLS = newAuthority(t).tls(cfg.Name, time.Hour) }
				}
				return c.withSecret(kind)
			}

			// The second seed is down, which must not hide the cause.
			c.open(nodeName(0), nodeName(0), nil, with(test.seed), logTo(&log))
			joiner := c.open("joiner", "joiner", c.seeds(2), with(test.joiner))
			time.Sleep(3 * time.Second)

			if err := joiner.JoinError(); !errors.Is(err, test.want) || !strings.Contains(err.Error(), test.cause) {
				t.Errorf("%s: the joiner says: %v", name, err)
			}
		})

		if !strings.Contains(log.String(), test.cause) || strings.Contains(log.String(), oldSecret) {
			t.Errorf("%s: the seed says:\n%s", name, &log)
		}
	}
}

func TestSecretExcludesOtherKeys(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		n := c.open("a", "a", nil, c.withSecret(oldSecret))
		if err := n.AddKey(c.t.Context(), membership.Plaintext()); !errors.Is(err, membership.ErrKey) {
			t.Errorf("AddKey: %v", err)
		}

		cfg := membership.Config{Name: "b", Cluster: "test", Network: c.net.Host("b"), Keys: [][]byte{make([]byte, 16)}}
		c.withSecret(oldSecret)(&cfg)

		_, err := membership.Open(cfg)
		if fault, ok := errors.AsType[*clusterparts.FieldError](err); !ok || fault.Path != "Keys" {
			t.Errorf("got %v, want a FieldError for Keys", err)
		}
	})
}
