package workload

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
)

// listUnread shortens the paths.
func listUnread(t *testing.T, rt Runtime, text string) string {
	t.Helper()
	unread, err := rt.UnreadFields(yamlToJSON(t, text))
	if err != nil {
		t.Fatal(err)
	}
	return strings.NewReplacer("spec.template.spec.", "", "spec.", "").Replace(strings.Join(unread, " "))
}

var withContainers = Runtime{Containers: true, Namespaces: true}

const wholePodSpec = `{
  hostPID: true, hostIPC: true, shareProcessNamespace: true, runtimeClassName: gvisor, priorityClassName: system-node-critical, os: {name: linux},
  serviceAccountName: app, automountServiceAccountToken: false, imagePullSecrets: [{name: hub}, {name: ""}],
  hostAliases: [{ip: 10.0.0.1, hostnames: [a.example]}], dnsConfig: {searches: [example.org], options: [{name: ndots, value: "2"}, {name: rotate}]},
  securityContext: {runAsUser: 5, fsGroup: 6, fsGroupChangePolicy: OnRootMismatch, seccompProfile: {type: Localhost, localhostProfile: a.json}},
  initContainers: [
    {name: tune, image: tools, command: [sysctl], securityContext: {privileged: true, runAsUser: 0}, ports: [{containerPort: 1}]},
    {name: proxy, image: proxy, restartPolicy: Always, ports: [{name: http, containerPort: 81}], startupProbe: {tcpSocket: {port: http}},
     lifecycle: {preStop: {sleep: {seconds: 2}}}, resources: {limits: {memory: 4Ki}}, volumeMounts: [{name: data, mountPath: /data}]}],
  containers: [
    {name: web, image: "web:1", imagePullPolicy: Never, args: ["$(A)", "$(KEY)"], tty: true, stdin: true,
     ports: [{name: http, containerPort: 80, hostPort: 8080}], resources: {requests: {cpu: 250m}, limits: {memory: 1Ki}},
     envFrom: [{prefix: P_, configMapRef: {name: c}}, {secretRef: {name: s, optional: true}}],
     env: [
       {name: A, value: a}, {name: P_X, value: "$(P_X) more"}, {name: KEY, value: replaced}, {name: KEY, valueFrom: {secretKeyRef: {name: s, key: k}}},
       {name: HOST, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}, {name: CORES, valueFrom: {resourceFieldRef: {resource: limits.cpu}}},
       {name: MILLI, valueFrom: {resourceFieldRef: {resource: requests.cpu, divisor: 1m}}},
       {name: KB, valueFrom: {resourceFieldRef: {containerName: proxy, resource: limits.memory, divisor: 1k}}}],
     lifecycle: {postStart: {httpGet: {port: http, path: /warm}}, preStop: {exec: {command: [drain]}}},
     volumeMounts: [{name: etc, mountPath: /etc/a, subPath: a}, {name: dev, mountPath: /host, mountPropagation: HostToContainer}]},
    {name: metrics, image: metrics, ports: [{containerPort: 9}], readinessProbe: {grpc: {port: 9, service: s}}}],
  volumes: [
    {name: tmp, emptyDir: {medium: Memory, sizeLimit: 1Ki}}, {name: plain}, {name: dev, hostPath: {path: /dev, type: Directory}},
    {name: data, persistentVolumeClaim: {claimName: one, readOnly: true}}, {name: etc, configMap: {name: c, defaultMode: 256}},
    {name: tls, secret: {secretName: s, optional: true, items: [{key: a, path: b/c, mode: 0}]}},
    {name: all, projected: {sources: [{secret: {name: s}}, {downwardAPI: {items: [{path: l, fieldRef: {fieldPath: metadata.labels}},
      {path: m, resourceFieldRef: {containerName: proxy, resource: limits.memory}}]}}]}}]}`

const wholePodManifest = "{apiVersion: v1, kind: Pod, metadata: {name: p}, spec: " + wholePodSpec + "}"

func TestAllOfAPodIsRead(t *testing.T) {
	p, _, err := PodFromManifest(yamlToJSON(t, wholePodManifest))
	if err != nil {
		t.Fatal(err)
	}

	security := Security{
		User:           new(5),
		FSGroup:        new(6),
		FSGroupAtRoot:  true,
		ReadOnlyClaims: []string{"one"},
		Seccomp:        "Localhost/a.json",
		Other:          []string{"runtimeClassName", "seccompProfile"},
	}

	expectSameJSON(t, "the pod", p, Pod{
		Namespace:      "default",
		Name:           "p",
		HostPID:        true,
		HostIPC:        true,
		SharePID:       true,
		RuntimeClass:   "gvisor",
		Priority:       2_000_001_000,
		ServiceAccount: "app",
		API:            APIAccess{MountToken: new(false)},
		PullSecrets:    []string{"hub"},
		HostAliases:    []HostAlias{{"10.0.0.1", []string{"a.example"}}},
		Resolver:       Resolver{Search: []string{"example.org"}, Options: []string{"ndots:2", "rotate"}},
		Requests:       map[string]int64{"cpu": 250, "memory": 5 << 10},
		HostPorts:      p.HostPorts[:1],
		PortMappings:   []PortMapping{{8080, 80, clusterparts.TCP}},
		Ports: []clusterparts.PodPort{
			{Name: "http", Port: 80, Protocol: clusterparts.TCP},
			{Port: 9, Protocol: clusterparts.TCP},
			{Port: 81, Protocol: clusterparts.TCP},
		},

		Container:  "web",
		Image:      "web:1",
		PullPolicy: PullNever,
		Args:       []string{"a", "$(KEY)"},
		TTY:        true,
		Stdin:      true,
		Security:   security,
		Limits:     map[string]int64{"memory": 1024},
		Env:        map[string]string{"A": "a", "P_X": "$(P_X) more", "MILLI": "250", "KB": "5"},
		EnvFrom: []EnvSource{
			{ConfigMap: "c", Name: "P_"}, {Secret: "s", Optional: true}, {Secret: "s", Key: "k", Name: "KEY"},
			{Field: "status.hostIP", Name: "HOST"}, {Field: "limits.cpu", Name: "CORES"},
		},
		PostStart: &Hook{HTTP: "/warm", Port: "http"},
		PreStop:   &Hook{Command: []string{"drain"}},
		Mounts: []Mount{
			{Volume: "etc", Path: "/etc/a", SubPath: "a"},
			{Volume: "dev", Path: "/host", Propagation: "HostToContainer"},
		},

		Init: []Container{{
			Name: "tune", Image: "tools", Command: []string{"sysctl"},
			Security: Security{
				User:           new(0),
				FSGroup:        new(6),
				FSGroupAtRoot:  true,
				Privileged:     true,
				ReadOnlyClaims: []string{"one"},
				Other:          []string{"runtimeClassName"},
			},
		}, {
			Name:     "proxy",
			Image:    "proxy",
			Sidecar:  true,
			Ports:    []uint16{81},
			Startup:  &Probe{TCP: true, Port: "81"},
			PreStop:  &Hook{Sleep: 2 * time.Second},
			Limits:   map[string]int64{"memory": 4096},
			Mounts:   []Mount{{Volume: "data", Path: "/data", ReadOnly: true}},
			Security: security,
			Requests: map[string]int64{"memory": 4096},
		}},
		Containers: []Container{
			{
				Name:      "metrics",
				Image:     "metrics",
				Ports:     []uint16{9},
				Readiness: &Probe{TCP: true, Port: "9", GRPC: new("s")},
				Security:  security,
			},
		},

		Claims: []string{"one"},
		Volumes: []Volume{
			{Name: "tmp", Memory: true, SizeLimit: 1024},
			{Name: "plain"},
			{Name: "dev", HostPath: "/dev", HostPathType: "Directory"},
			{Name: "data", Claim: "one"},
			{Name: "etc", Files: []FileSource{{ConfigMap: "c", Mode: new(0o400)}}},
			{Name: "tls", Files: []FileSource{{Secret: "s", Optional: true, Key: "a", Path: "b/c", Mode: new(0)}}},
			{Name: "all", Files: []FileSource{{Secret: "s"}, {Field: "metadata.labels", Path: "l"}, {Field: "limits.memory", Container: "proxy", Path: "m"}}},
		},
	})

	expectSameJSON(t, "unread", listUnread(t, withContainers, wholePodManifest), "initContainers[0].ports")
	expectSameJSON(t, "without namespaces", listUnread(t, Runtime{Containers: true}, wholePodManifest),
		"containers[0].ports[0].hostPort dnsConfig initContainers[0].ports")

	plain := listUnread(t, Runtime{}, wholePodManifest)
	if !strings.Contains(plain, "containers[1]") || !strings.Contains(plain, "volumes[0]") {
		t.Errorf("a plain Run is taken to honour all but %s", plain)
	}
}

func TestWhatNoRunnerHonoursStaysUnread(t *testing.T) {
	text := manifestText("Deployment", "laterField: 1", `serviceAccountName: a, hostIPC: true, dnsPolicy: Later, priorityClassName: high,
	  securityContext: {sysctls: [{name: a, value: b, later: c}], supplementalGroupsPolicy: Strict, seccompProfile: {type: Later}},
	  volumes: [{name: a, nfs: {server: a}}, {name: b, emptyDir: {sizeLimit: 1}}, {name: c, projected: {sources: [{serviceAccountToken: {path: t}}]}}]`,
		`image: web, lifecycle: {postStart: {tcpSocket: {port: 1}}}, env: [{name: A, valueFrom: {fileKeyRef: {key: a}}}], volumeDevices: [{name: a}],
	  volumeMounts: [{name: b, mountPath: /b, readOnly: true, recursiveReadOnly: Enabled}]`)

	expectSameJSON(t, "unread", strings.Fields(listUnread(t, withContainers, text)), strings.Fields(`laterField
		containers[0].env[0].valueFrom.fileKeyRef containers[0].lifecycle.postStart.tcpSocket containers[0].volumeDevices
		containers[0].volumeMounts[0].recursiveReadOnly dnsPolicy
		priorityClassName securityContext.seccompProfile securityContext.sysctls serviceAccountName
		volumes[0].nfs volumes[2].projected.sources[0].serviceAccountToken`))

	guards := []string{"recursiveReadOnly", "seccompProfile", "supplementalGroupsPolicy", "sysctls", "volumeDevices"}
	if p := convertText(t, text).Pod; p.Volumes[0].Other != "nfs" || !slices.Equal(p.Security.Guards(), guards) {
		t.Errorf("volumes %+v, guards %q", p.Volumes, p.Security.Guards())
	}
}

func TestFaultsBeyondTheFirstContainerNameTheirFields(t *testing.T) {
	for spec, want := range map[string]string{
		`initContainers: [{name: c}]`:                                                         "initContainers[0].name",
		`initContainers: [{name: i, readinessProbe: {exec: {command: [a]}}}]`:                 "initContainers[0].restartPolicy",
		`initContainers: [{name: i, volumeMounts: [{name: v, mountPath: /a}]}]`:               "initContainers[0].volumeMounts[0].name",
		`initContainers: [{name: i, volumeMount: [{name: v, mountPath: /a}]}]`:                "initContainers[0].volumeMount",
		`initContainers: [{name: i, imagePullPolicy: Sometimes}]`:                             "initContainers[0].imagePullPolicy",
		`initContainers: [{name: i, securityContext: {runAsUser: root}}]`:                     "initContainers[0].securityContext.runAsUser",
		`initContainers: [{name: i, envFrom: [{secretRef: {name: A}}]}]`:                      "initContainers[0].envFrom[0].secretRef",
		`initContainers: [{name: i, env: [{name: A, valueFrom: {secretKeyRef: {name: a}}}]}]`: "initContainers[0].env[0].valueFrom.secretKeyRef.key",
		`volumes: [{name: v, emptydir: {}}]`:                                                  "volumes[0].emptydir",
		`volumes: [{name: v, emptyDir: {}, hostPath: {path: /a}}]`:                            "volumes[0].hostPath",
		`volumes: [{name: v, hostPath: {path: a}}]`:                                           "volumes[0].hostPath.path",
		`volumes: [{name: v, secret: {name: a}}]`:                                             "volumes[0].secret.secretName",
		`volumes: [{name: v, configMap: {name: a, defaultMode: 777}}]`:                        "volumes[0].configMap.defaultMode",
		`volumes: [{name: v, configMap: {name: a, items: [{key: a, path: ../a}]}}]`:           "volumes[0].configMap.items[0]",
		`volumes: [{name: v}, {name: v}]`:                                                     "volumes[1].name",
		`hostAliases: [{ip: here}]`:                                                           "hostAliases[0].ip",
		`dnsConfig: {searches: ["a\nnameserver 10.0.0.1"]}`:                                   "dnsConfig",
		`dnsPolicy: None`: "dnsConfig",
	} {
		_, _, err := PodFromManifest(yamlToJSON(t,
			"{apiVersion: v1, kind: Pod, metadata: {name: p}, spec: {containers: [{name: c}], "+spec+"}}"))
		if got := strings.Join(listFaultPaths(err), " "); got != "spec."+want {
			t.Errorf("%s: %v\nwant a fault at %s", spec, err, want)
		}
	}
}

// A template that earlier releases took must stay valid, whatever the rest of it is.
func FuzzWholeReading(f *testing.F) {
	f.Add([]byte(yamlToJSON(f, wholePodSpec)))
	f.Fuzz(func(t *testing.T, spec []byte) {
		data := []byte(`{"apiVersion":"apps/v1","kind":"StatefulSet","metadata":{"name":"a"},"spec":{"selector":{"matchLabels":{"a":"b"}},` +
			`"template":{"metadata":{"labels":{"a":"b"}},"spec":` + string(spec) + `}}}`)
		first, firstErr := readSet(data, false)

		s, err := FromManifest(data)
		if err == nil && s.Validate() != nil ||
			firstErr == nil && (err != nil || s.writtenHash() != first.writtenHash()) {
			t.Fatalf("%v; the first reading: %v", err, firstErr)
		}

		for _, guard := range first.Pod.Security.Guards() {
			if !slices.Contains(s.Pod.Security.Guards(), guard) && !s.Pod.Security.Privileged {
				t.Fatalf("the guard %s is lost", guard)
			}
		}
	})
}

// Kubernetes has no such field for a pod, so a chart with this slip runs unprivileged there.
func TestOnlyItsOwnFieldMakesAContainerPrivileged(t *testing.T) {
	text := manifestText("Deployment", "", `securityContext: {privileged: true, seccompProfile: {type: RuntimeDefault}},
	  initContainers: [{name: own, image: a, securityContext: {privileged: true}}, {name: other, image: a}]`, "image: a")
	for _, c := range convertText(t, text).Pod.AllContainers() {
		if s, want := c.Security, c.Name == "own"; s.Privileged != want || (s.Seccomp == "") != want {
			t.Errorf("container %s has %+v", c.Name, s)
		}
	}
	expectSameJSON(t, "unread", listUnread(t, withContainers, text), "securityContext.privileged")
}

func TestChecksMayNameOnlyTheLoopbackOfTheHostsNetwork(t *testing.T) {
	const checks = `image: a, readinessProbe: {httpGet: {host: localhost, port: 1}}, livenessProbe: {tcpSocket: {host: "::1", port: 1}},
	  startupProbe: {httpGet: {host: 127.96.0.1, port: 1}}, lifecycle: {preStop: {httpGet: {host: 127.0.0.1, port: 1}}}`
	hosts := func(p Pod) []string {
		return []string{p.Readiness.Host, p.Liveness.Host, p.Startup.Host, p.PreStop.Host}
	}

	text := manifestText("DaemonSet", "", "hostNetwork: true", checks)
	s := convertText(t, text)
	expectSameJSON(t, "the hosts", hosts(s.Pod), []string{"127.0.0.1", "::1", "", "127.0.0.1"})
	expectSameJSON(t, "unread", listUnread(t, withContainers, text), "containers[0].startupProbe.httpGet.host")

	s.Pod.Startup.Host = "127.96.0.1"
	if s.Validate() == nil {
		t.Error("another host is valid")
	}

	text = manifestText("DaemonSet", "", "", checks)
	expectSameJSON(t, "without hostNetwork", hosts(convertText(t, text).Pod), make([]string, 4))
	expectSameJSON(t, "unread hosts", strings.Count(listUnread(t, withContainers, text), ".host"), 4)
}

func TestOnlyItsOwnFieldGivesAContainerCapabilities(t *testing.T) {
	text := manifestText("Deployment", "", `securityContext: {capabilities: {add: [SYS_ADMIN], drop: [NET_RAW]}},
	  initContainers: [{name: own, image: a, securityContext: {capabilities: {add: [KILL]}}}, {name: other, image: a}]`, "image: a")
	var got []Security
	for _, c := range convertText(t, text).Pod.AllContainers() {
		got = append(got, c.Security)
	}
	inherited := Security{DropCapabilities: []string{"NET_RAW"}}
	expectSameJSON(t, "the containers", got, []Security{{AddCapabilities: []string{"KILL"}}, inherited, inherited})
	expectSameJSON(t, "unread", listUnread(t, withContainers, text), "securityContext.capabilities.add")
}

func TestVariablesThatDependOnTheirOrderAreReadOrListed(t *testing.T) {
	const (
		secret   = "{name: P, valueFrom: {secretKeyRef: {name: s, key: k}}}"
		optional = "{name: P, valueFrom: {secretKeyRef: {name: s, key: k, optional: true}}}"
		literal  = "{name: P, value: p}"
		extends  = `{name: P, value: "$(P) more"}`
		uses     = `{name: Q, value: "$(P)"}`
		all      = "envFrom: [{secretRef: {name: s}}], "
	)

	env := func(entries ...string) string { return "env: [" + strings.Join(entries, ", ") + "]" }
	for container, want := range map[string]string{
		env(literal, optional):              "",
		env(literal, secret):                "",
		env(optional, literal):              "",
		env(secret, uses, literal):          "env[1].value",
		env(secret, uses, secret):           "env[1].value",
		env(secret, literal, uses):          "",
		env(secret, uses):                   "",
		all + env(uses, literal):            "env[0].value",
		env(uses, literal):                  "",
		all + env(uses):                     "",
		env(secret, extends, uses, literal): "env[2].value",
		env(secret, extends, extends, uses): "",
	} {
		got := listUnread(t, withContainers, manifestText("Deployment", "", "", "image: a, "+container))
		expectSameJSON(t, container, strings.TrimPrefix(got, "containers[0]."), want)
	}

	// The node would add " more" a second time to a copy of P's value.
	p := convertText(t, manifestText("Deployment", "", "", `args: ["$(P)", "$()"], `+all+env(extends, uses))).Pod
	expectSameJSON(t, "an extended variable", []any{p.Env, p.Args}, []any{
		map[string]string{"P": "$(P) more", "Q": "$(P)"},
		[]string{"$(P)", "$()"},
	})
}

func TestLabelKeysThatTheTemplateLacksAreUnread(t *testing.T) {
	text := manifestText("Deployment", "", `
	  topologySpreadConstraints: [{maxSkew: 1, topologyKey: zone, whenUnsatisfiable: DoNotSchedule, labelSelector: {}, matchLabelKeys: [app, pod-template-hash]}],
	  affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: zone, labelSelector: {}, mismatchLabelKeys: [pod-template-hash]}]}}`,
		"image: a")
	for _, rt := range []Runtime{{}, withContainers} {
		expectSameJSON(t, "unread", strings.Fields(listUnread(t, rt, text)), []string{
			"affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution[0].mismatchLabelKeys[0]",
			"topologySpreadConstraints[0].matchLabelKeys[1]",
		})
	}
}
