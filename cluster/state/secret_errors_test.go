package state_test

import (
	"fmt"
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
