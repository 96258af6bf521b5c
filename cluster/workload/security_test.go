package workload

import (
	"errors"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
)

func TestSecurityIsReadOrNamedAsAGuard(t *testing.T) {
	const both = "containers[0].securityContext securityContext"
	const claims = `volumes: [{name: a, persistentVolumeClaim: {claimName: one}}, {name: b, persistentVolumeClaim: {claimName: two}}]`
	for _, c := range []struct {
		pod, container string
		want           Security
		unread         string
	}{
		{
			`securityContext: {runAsUser: 1, runAsGroup: 2, runAsNonRoot: true, fsGroup: 3, supplementalGroups: [4], fsGroupChangePolicy: Always}`,
			`securityContext: {runAsUser: 0, runAsNonRoot: false, readOnlyRootFilesystem: true, allowPrivilegeEscalation: false,
			  capabilities: {drop: [ALL], add: [KILL]}}`,
			Security{
				User:             new(0),
				Group:            new(2),
				FSGroup:          new(3),
				Groups:           []int{4},
				ReadOnlyRoot:     true,
				NoNewPrivileges:  true,
				DropCapabilities: []string{"ALL"},
				AddCapabilities:  []string{"KILL"},
			}, both,
		},
		{
			`securityContext: {seccompProfile: {type: RuntimeDefault}, sysctls: [], seLinuxOptions: {}}`,
			`securityContext: {seccompProfile: {type: Unconfined}, privileged: false, allowPrivilegeEscalation: true}`,
			Security{Seccomp: "Unconfined"},
			both,
		},
		{
			`securityContext: {seccompProfile: {type: RuntimeDefault}, laterField: 1}, hostUsers: false, runtimeClassName: gvisor`,
			`securityContext: {procMount: Unmasked}`,
			Security{
				Seccomp: "RuntimeDefault", UserNamespace: true, UnmaskedProc: true,
				Other: []string{"hostUsers", "laterField", "runtimeClassName", "seccompProfile"},
			},
			"containers[0].securityContext hostUsers runtimeClassName securityContext",
		},
		{"", "runAsNonRoot: true", Security{Other: []string{"misplaced runAsNonRoot"}}, "containers[0].runAsNonRoot"},
		{
			claims,
			`volumeMounts: [{name: a, mountPath: /a, readOnly: true}, {name: b, mountPath: /b, readOnly: true}, {name: b, mountPath: /c}]`,
			Security{ReadOnlyClaims: []string{"one"}},
			"containers[0].volumeMounts",
		},
	} {
		s := convertText(t, manifestText("Deployment", "", c.pod, c.container))
		expectSameJSON(t, c.pod+c.container, s.Pod.Security, c.want)
		expectSameJSON(t, "unread", strings.ReplaceAll(strings.Join(s.Unread, " "), "spec.template.spec.", ""),
			c.unread)
		expectSameJSON(t, "the guards of its revision", Revision{Manifest: s.Manifest}.Guards(), c.want.Guards())
	}

	s := convertText(t, manifestText("StatefulSet", claimTemplateText, "hostname: own",
		"volumeMounts: [{name: data, mountPath: /a, readOnly: true}]"))
	expectSameJSON(t, "a StatefulSet",
		[]any{s.Pod.Security.ReadOnlyClaims, s.Pod.Hostname}, []any{[]string{"data"}, "own"})
}

// A release has stored such rows. They stay valid, and their pods ask for a guard that no runner has.
func TestSlipInAGuardIsRefusedOrFailsClosed(t *testing.T) {
	for path, pod := range map[string]string{
		"securityContex":               `securityContex: {runAsNonRoot: true}`,
		"securityContext":              `securityContext: [{runAsNonRoot: true}]`,
		"securityContext.runAsNonroot": `securityContext: {runAsNonroot: true}`,
		"securityContext.runAsNonRoot": `securityContext: {runAsNonRoot: "true"}`,
		"securityContext.runAsUser":    `securityContext: {runAsUser: -1}`,
		"securityContext.capabilities": `securityContext: {capabilities: {drp: [ALL]}}`,
	} {
		_, _, err := PodFromManifest(yamlToJSON(t,
			"{apiVersion: v1, kind: Pod, metadata: {name: p}, spec: {containers: [{name: c}], "+pod+"}}"))
		if f, ok := errors.AsType[*clusterparts.FieldError](err); !ok || f.Path != "spec."+path {
			t.Errorf("%s: %v", pod, err)
		}
		s := convertText(t, manifestText("Deployment", "", pod, ""))
		if len(s.Pod.Security.Other) == 0 || len(s.nearMisses()) == 0 {
			t.Errorf("%s: %+v, with the faults %v", pod, s.Pod.Security, s.nearMisses())
		}
	}

	for path, p := range map[string]Pod{
		"security.user":              {Security: Security{User: new(-1)}},
		"security.readOnlyClaims[0]": {Security: Security{ReadOnlyClaims: []string{"a"}}},
		"hostname":                   {Hostname: "a b"},
	} {
		p.Namespace, p.Name = "default", "p"
		if f, ok := errors.AsType[*clusterparts.FieldError](p.Validate()); !ok || f.Path != path {
			t.Errorf("%s: %v", path, p.Validate())
		}
	}
}
