package state_test

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

func TestConfigMapsAndSecretsHoldOneMiB(t *testing.T) {
	scale.Gate(t)

	object := func(kind, field, value string) string {
		return fmt.Sprintf(`{"apiVersion":"v1","kind":%q,"metadata":{"name":"a"},%q:{"k":%q}}`, kind, field, value)
	}

	value := `\u003c \<` + strings.Repeat("<a>&", 1<<18)[9:]
	encoded := base64.StdEncoding.EncodeToString([]byte(value))
	onStoreAndClient(t, func(l *lab) {
		for field, text := range map[string]string{"data": value, "binaryData": encoded} {
			l.apply(object("ConfigMap", field, text))
			if row, err := l.ConfigMaps.Get(l.ctx, "default/a"); err != nil ||
				string(row.Value.Values()["k"]) != value {
				l.Errorf("%s does not read back: %v", field, err)
			}

			var written map[string]any
			o, err := l.kind("ConfigMap").Get(l.ctx, "", "a")
			l.check(nil, errors.Join(err, json.Unmarshal(o.Written, &written)))
			if written[field].(map[string]any)["k"] != text {
				l.Errorf("%s is not kept as written", field)
			}
		}

		l.apply(object("Secret", "data", encoded))
		if row, err := l.Secrets.Get(l.ctx, "default/a"); err != nil || string(row.Value.Data["k"]) != value {
			l.Errorf("the Secret does not read back: %v", err)
		}

		_, _, err := l.Apply(l.ctx, []byte(object("Secret", "stringData", value+"x")))
		l.expectRefused(err, "data")

		_, _, err = l.Apply(l.ctx, []byte(object("ConfigMap", "data", value+value)))
		if !errors.Is(err, raftstore.ErrTooLarge) || !strings.HasPrefix(err.Error(), "ConfigMap default/a: ") ||
			strings.Contains(err.Error(), "in parts") {
			l.Errorf("2 MiB: %v", err)
		}
	})
}
