package membership_test

import (
	"crypto/fips140"
	"errors"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"
)

func TestAddKeyNamesTheFIPSModeThatForbidsIt(t *testing.T) {
	if !fips140.Enforced() {
		child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), "GODEBUG=fips140=only")
		if output, err := child.CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, output)
		}
		return
	}

	simulate(t, 1, lan, func(c *cluster) {
		c.form(2, 1, 0, 20*time.Second)
		err := c.nodes[0].AddKey(t.Context(), make([]byte, 32))
		if !errors.Is(err, errors.ErrUnsupported) || !strings.Contains(err.Error(), "fips140=only") {
			t.Errorf("AddKey: %v", err)
		}
	})
}
