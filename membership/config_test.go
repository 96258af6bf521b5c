package membership_test

import (
	"bytes"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/membership"
)

// fieldErrorPaths are the paths of the FieldErrors in err.
func fieldErrorPaths(err error) (paths []string) {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		for _, e := range joined.Unwrap() {
			paths = append(paths, fieldErrorPaths(e)...)
		}
		return paths
	}

	if fe := (*clusterparts.FieldError)(nil); errors.As(err, &fe) {
		paths = append(paths, fe.Path)
	}

	return paths
}

// Open reports every invalid Config field and leaks nothing.
func TestConfigFaults(t *testing.T) {
	leak.Check(t)
	good := membership.Config{Name: "n1", Cluster: "test"}
	for _, c := range []struct {
		edit func(*membership.Config)
		want []string
	}{
		{func(c *membership.Config) { *c = membership.Config{} }, []string{"Name", "Cluster"}},
		{func(c *membership.Config) { c.Name = "N~1" }, []string{"Name"}},
		{func(c *membership.Config) { c.Name = strings.Repeat("a", 129) }, []string{"Name"}},
		{func(c *membership.Config) { c.Cluster = "a.b" }, []string{"Cluster"}},
		{func(c *membership.Config) { c.Listen = "localhost:gossip" }, []string{"Listen"}},
		{func(c *membership.Config) { c.Listen = "127.0.0.1" }, []string{"Listen"}},
		{func(c *membership.Config) { c.Listen = "[fe80::1%lo]:0" }, []string{"Listen"}},
		{func(c *membership.Config) { c.Advertise = netip.MustParseAddrPort("0.0.0.0:1") }, []string{"Advertise"}},
		{func(c *membership.Config) { c.Listen = "10.0.0.256:1" }, []string{"Listen"}},
		{func(c *membership.Config) { c.Seeds = []string{"a:1", "b", ":1", "c:0", "_x._tcp.d", "1.2.3.4:5"} }, []string{"Seeds[1]", "Seeds[2]", "Seeds[3]"}},
		{func(c *membership.Config) { c.Keys = [][]byte{make([]byte, 16), make([]byte, 15)} }, []string{"Keys[1]"}},
		{func(c *membership.Config) { c.Keys = make([][]byte, 9) }, append([]string{"Keys"}, "Keys[0]", "Keys[1]", "Keys[2]", "Keys[3]", "Keys[4]", "Keys[5]", "Keys[6]", "Keys[7]", "Keys[8]")},
		{
			func(c *membership.Config) {
				c.Attributes = membership.Attributes{
					Labels:      clusterparts.Labels{"": ""},
					Annotations: map[string]string{"": ""},
					Resources:   map[string]int64{"": 1, "cpu": -1},
					Taints:      []string{""},
					Offers:      map[string]netip.AddrPort{"": {}},
				}
			},
			[]string{
				"Attributes.Labels", "Attributes.Annotations", "Attributes.Resources", "Attributes.Resources[cpu]",
				"Attributes.Taints", "Attributes.Offers", "Attributes.Offers[]",
			},
		},
		{func(c *membership.Config) { c.MaxAttributes = 1<<20 + 1 }, []string{"MaxAttributes"}},
		{func(c *membership.Config) { c.MaxAttributes = 10; c.Attributes.Taints = []string{"long=enough"} }, []string{"Attributes"}},
		{func(c *membership.Config) { c.Preset = 9 }, []string{"Preset"}},
		{func(c *membership.Config) { c.ProbeInterval, c.ProbeTimeout = time.Second, time.Second }, []string{"ProbeTimeout"}},
		{func(c *membership.Config) { c.ProbeInterval = time.Millisecond }, []string{"ProbeInterval"}},
		{func(c *membership.Config) { c.GossipInterval = time.Hour }, []string{"GossipInterval"}},
		{func(c *membership.Config) { c.RejoinInterval = -1 }, []string{"RejoinInterval"}},
		{func(c *membership.Config) { c.ReapAfter = time.Second }, []string{"ReapAfter"}},
	} {
		cfg := good
		c.edit(&cfg)

		m, err := membership.Open(cfg)
		if err == nil {
			m.Close()
			t.Errorf("accepted, want faults %q", c.want)
			continue
		}

		if got := fieldErrorPaths(err); !slices.Equal(got, c.want) {
			t.Errorf("faults %q, want %q: %v", got, c.want, err)
		}
	}

	if _, err := membership.Open(membership.Config{
		Name:       "n1",
		Cluster:    "test",
		Attributes: membership.Attributes{Annotations: map[string]string{"a": strings.Repeat("x", 66_000)}},
	}); !errors.Is(err, membership.ErrTooLarge) {
		t.Errorf("too large: %v", err)
	}
}

// Errors of the operating system are identifiable, and nothing stays open.
func TestOpenFaults(t *testing.T) {
	leak.Check(t)
	for _, network := range []string{"tcp", "udp"} {
		addr := ""
		if network == "tcp" {
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			defer l.Close()
			addr = l.Addr().String()
		} else {
			p, err := net.ListenPacket("udp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			defer p.Close()
			addr = p.LocalAddr().String()
		}

		dir := t.TempDir()
		if _, err := membership.Open(membership.Config{
			Name:    "n1",
			Cluster: "test",
			Listen:  addr,
			Dir:     dir,
		}); !errors.Is(err, membership.ErrAddrInUse) {
			t.Errorf("%s port in use: %v", network, err)
		}

		m, err := membership.Open(membership.Config{Name: "n1", Cluster: "test", Dir: dir})
		if err != nil {
			t.Fatalf("the directory of an Open that failed: %v", err)
		}

		if _, err := membership.Open(membership.Config{
			Name:    "n2",
			Cluster: "test",
			Dir:     dir,
		}); !errors.Is(err, membership.ErrDirInUse) {
			t.Errorf("directory in use: %v", err)
		}

		m.Close()
	}

	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}

	var pe *os.PathError
	_, err := membership.Open(membership.Config{Name: "n1", Cluster: "test", Dir: filepath.Join(file, "dir")})
	if !errors.As(err, &pe) {
		t.Errorf("directory in a file: %v", err)
	}
}

// A Config with only the required fields works.
func TestZeroConfig(t *testing.T) {
	leak.Check(t)
	m, err := membership.Open(membership.Config{Name: "n1", Cluster: "test"})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()

	if err := m.WaitReady(t.Context(), 1); err != nil {
		t.Error(err)
	}
	if a := m.Addr(); a.Port() == 0 || a != m.Self().Addr || !a.Addr().IsLoopback() {
		t.Errorf("Addr %v, Self %v", a, m.Self().Addr)
	}

	if m.Err() != nil {
		t.Error(m.Err())
	}

	if err := m.Set(func(a *membership.Attributes) {
		a.Resources = map[string]int64{"cpu": -1}
	}); len(fieldErrorPaths(err)) != 1 {
		t.Errorf("bad attributes: %v", err)
	}
	if err := m.Leave(t.Context()); err != nil {
		t.Error(err)
	}

	if err := m.Shutdown(t.Context()); !errors.Is(err, clusterparts.ErrClosed) {
		t.Errorf("Shutdown after Leave: %v", err)
	}
}

// memberlist's lines reach the Logger with their levels, and repeated warnings are limited.
func TestLogger(t *testing.T) {
	var b bytes.Buffer
	simulate(t, 1, lan, func(c *cluster) {
		c.edit = func(cfg *membership.Config) {
			if cfg.Name == nodeName(0) {
				cfg.Logger = slog.New(slog.NewTextHandler(&b, &slog.HandlerOptions{Level: slog.LevelDebug}))
			}
		}

		c.form(3, 1, 0, 3*time.Second)
		c.nodes[2].crash()
		c.open("other", "other", c.seeds(1), func(cfg *membership.Config) { cfg.Cluster = "elsewhere" })
		time.Sleep(20 * time.Second)
		c.nodes[0].close()
	})

	out := b.String()
	for _, want := range []string{
		"level=DEBUG msg=gossip", "member=n000", "n002~", "level=WARN msg=\"traffic of another cluster refused\"",
	} {
		if !strings.Contains(out, want) {
			t.Errorf("no %q in\n%s", want, out)
		}
	}

	if n := strings.Count(out, "another cluster"); n != 1 {
		t.Errorf("the other cluster is mentioned %d times", n)
	}

	if strings.Contains(out, "[DEBUG]") || strings.Contains(out, "level=ERROR") {
		t.Errorf("levels are not parsed:\n%s", out)
	}
}

func TestACrashIsOneWarning(t *testing.T) {
	var b bytes.Buffer
	simulate(t, 1, lan, func(c *cluster) {
		c.edit = func(cfg *membership.Config) {
			cfg.Keys = [][]byte{make([]byte, 16)} // plaintext is a warning too
			if cfg.Name == nodeName(0) {
				cfg.Logger = slog.New(slog.NewTextHandler(&b, &slog.HandlerOptions{Level: slog.LevelWarn}))
			}
		}
		c.form(3, 1, 0, 3*time.Second)
		c.nodes[2].crash()
		time.Sleep(time.Minute)
		c.nodes[0].close()
	})

	out := b.String()
	if strings.Count(out, "\n") != 1 || !strings.Contains(out, `msg="a member has failed" member=n000 name=n002`) {
		t.Errorf("the log has:\n%s", out)
	}
}
