package state_test

import (
	"crypto/fips140"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
)

func TestErrorsQuoteNoValueOfASecret(t *testing.T) {
	onStoreAndClient(t, func(l *lab) {
		for _, rest := range []string{
			"name: a}\nstringData:\n  password: *hunter2", "name: a}\nstringData:\n  password: {{hunter2}}",
			"name: a}\nstringData:\n  password: !!int hunter2", "name: a}\nstringData: {password:hunter2}",
			"name: a}\ndata: {password:hunter2}",
			"generateName: a}\nstringData: {password: hunter2}", // its name would confirm a guess
		} {
			_, _, err := l.Apply(l.ctx, []byte("apiVersion: v1\nkind: Secret\nmetadata: {"+rest))
			if err == nil || strings.Contains(fmt.Sprint(err), "hunter2") {
				l.Errorf("%s: %v", rest, err)
			}
		}
	})
}

func TestWritingASecretNamesTheFIPSModeThatForbidsIt(t *testing.T) {
	if !fips140.Enforced() {
		child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), "GODEBUG=fips140=only")
		if output, err := child.CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, output)
		}
		return
	}

	onStoreAndClient(t, func(l *lab) {
		_, _, err := l.Apply(l.ctx, []byte("apiVersion: v1\nkind: Secret\nmetadata: {name: a}\nstringData: {b: c}"))
		if !errors.Is(err, errors.ErrUnsupported) || !strings.Contains(err.Error(), "fips140=only") {
			l.Errorf("applying a Secret: %v", err)
		}
	})
}
