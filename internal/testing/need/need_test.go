package need

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
)

// spy notes how a test would have ended.
type spy struct {
	testing.TB
	said string
}

func (s *spy) Fatalf(format string, args ...any) { s.said += "fatal: " + fmt.Sprintf(format, args...) }
func (s *spy) Skipf(format string, args ...any)  { s.said += "skip: " + fmt.Sprintf(format, args...) }

func TestWhatIsMissingSkipsOrFails(t *testing.T) {
	cases := []struct {
		installed string
		ask       func(testing.TB)
		missing   string
	}{
		{"nft", func(t testing.TB) { Programs(t, "nft") }, ""},
		{"nft", func(t testing.TB) { Programs(t, "nft", "dig") }, "the program dig"},
		{"runc", Runtime, ""},
		{"crun", Runtime, ""},
		{"nft", Runtime, "the program crun or runc"},
		{"nft", func(t testing.TB) { Namespaces(t, nil) }, ""},
		{"nft", func(t testing.TB) { Namespaces(t, errors.New("refused")) }, "the right to make namespaces (refused)"},
	}

	t.Setenv("CI", "true") // another project's CI must not change the result

	suffix := map[string]string{"windows": ".exe"}[runtime.GOOS]
	for i, c := range cases {
		bin := t.TempDir()
		if err := os.WriteFile(filepath.Join(bin, c.installed+suffix), nil, 0o700); err != nil {
			t.Fatal(err)
		}
		t.Setenv("PATH", bin)

		for strict, verdict := range map[string]string{"": "skip", "1": "fatal"} {
			t.Setenv(StrictEnv, strict)
			s := &spy{TB: t}
			c.ask(s)

			want := verdict + ": this machine lacks " + c.missing
			if c.missing == "" && s.said != "" {
				t.Errorf("case %d lacks nothing, but ends with %q", i, s.said)
			} else if c.missing != "" && !strings.HasPrefix(s.said, want) {
				t.Errorf("case %d ends with %q; want %q", i, s.said, want)
			}
		}
	}
}
