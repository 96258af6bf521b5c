package state_test

import (
	"strings"
	"testing"
)

func TestKindsWithoutEffectSaySo(t *testing.T) {
	onStoreAndClient(t, func(l *lab) {
		for want, text := range map[string]string{
			"globalDefault preemptionPolicy value": `{apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: {name: a},
  value: 1000000, globalDefault: true, preemptionPolicy: Never, description: a}`,
			"spec.limits": "{apiVersion: v1, kind: LimitRange, metadata: {name: a}, spec: {limits: [{type: Container, default: {cpu: 1}}]}}",
		} {
			if got := strings.Join(l.apply(text).Unread, " "); got != want {
				l.Errorf("unread: %s, want %s", got, want)
			}
			_, _, err := l.Apply(l.ctx, []byte(strings.Replace(text, "name: a", "name: a/b", 1)))
			l.expectRefused(err, "metadata.name")
		}
	})
}
