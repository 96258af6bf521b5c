package orchestrator_test

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/orchestrator"
)

// goName matches what an operator must not see: a field, a type or a function of Go.
var goName = regexp.MustCompile(
	`\b[A-Za-z]+\.[A-Z]\w+|\b[A-Z][a-z]+([A-Z][a-z]+)+:|\bGo\b|\bjson:|\b(Dir|Join|Listen|Failover)\b`,
)

func expectOperatorsWords(t *testing.T, said, setting string) {
	t.Helper()
	if !strings.Contains(said, setting) || goName.MatchString(said) {
		t.Errorf("the message must name %s, and nothing of Go: %s", setting, said)
	}
}

// settingText returns a file that gives one value to a setting such as "network.mtu" or "csi.drivers[].socket".
func settingText(setting, value string) string {
	for _, name := range slices.Backward(strings.Split(setting, ".")) {
		if list, isList := strings.CutSuffix(name, "[]"); isList {
			name, value = list, "["+value+"]"
		}
		value = "{" + name + ": " + value + "}"
	}

	return value
}

func TestValueOfTheWrongKindNamesItsSetting(t *testing.T) {
	options := useSettings(t, "")
	for _, setting := range orchestrator.ListSettings() {
		// No setting takes this value. The name of a section may stand for a list or for a map.
		text := settingText(setting, "[[{}]]")
		name, _, _ := strings.Cut(setting, "[]")

		writeText(t, "settings.yaml", text)
		expectOperatorsWords(t, expectRun(t, options, "status", 1, "settings.yaml: "), name)
	}
}

func TestBadValuesAreRefusedWhenTheFileIsRead(t *testing.T) {
	options := useSettings(t, "")
	for _, c := range []struct{ text, want string }{
		{"just words", `the file must have lines such as "name: value"`},
		{"advertise: somewhere", `advertise: is "somewhere"; must be an IP address`},
		{"taints: [a=b]", "taints[0]: "},
		{"resources: {cpu: many}", "resources: is "},
		{"resources: {cpu: -1}", "resources"},
		{"waive: [seccompProfile, nonsense]", `waive[1]: is "nonsense"; must be one of `},
		{"failover: soon", "failover: is \"soon\"; must be a time"},
		{"logLevel: loud", "logLevel: is \"loud\"; must be debug, info"},
		{"metrics: nowhere", "metrics: is \"nowhere\"; must be host:port"},
		{"network: {pods: [10.0.0.0/8, 10.1.0.0]}", "network.pods[1]: "},
		{"network: {pods: [10.244.0.0/30]}", "network.pods"},
		{"network: {services: [10.244.0.0/24]}", "must not overlap"},
		{"network: {nodeBits: 30}", "network.nodeBits: "},
		{"network: {hostPorts: [7000, 7001, 7002]}", "network.hostPorts: "},
		{"network: {hostPorts: [29000, 31000]}", "network.hostPorts: "},
		{"network: {vxlan: Sometimes}", "network.vxlan: "},
		{"network: {mtu: 100}", "network.mtu: "},
		{"network: {externalIPs: [192.0.2.1/24]}", "network.externalIPs[0]: "},
		{"network: {resolvers: [dns.example]}", "network.resolvers[0]: "},
		{"network: {vxlanPort: 8472}", "network.vxlanPort: needs network.vxlan"},
		{"network: {vxlan: Always, vxlanPort: 70000}", "network.vxlanPort: is 70000; must be a whole number from 0 to"},
		{"network: {vxlan: Always, wireguard: {enabled: true}}", "network.vxlan: excludes network.wireguard"},
		{"network: {wireguard: true}", "network.wireguard: is true; must be a mapping"},
		{"network: {wireguard: {site: a}}", "network.wireguard.enabled: "},
		{"network: {wireguard: {enabled: true, site: A}}", "network.wireguard.site: "},
		{"network: {wireguard: {enabled: true, endpoint: '127.0.0.1:1'}}", "network.wireguard.endpoint: "},
		{"csi: {drivers: [{socket: /a}, {name: a}]}", "csi.drivers[1].socket: is required"},
		{"csi: {drivers: [{socket: /a, name: 'a b'}]}", "csi.drivers[0].name: "},
		{"csi: {drivers: [{socket: /a}], timeout: 2h}", "csi.timeout: "},
		{"kubeletDir: /var/..", `kubeletDir: is "/var/.."; must be an absolute path below the root`},
		{"kubeletDir: var/lib", `kubeletDir: is "var/lib"; must be an absolute path`},
		{"containers: {reserved: {cpu: 500m}}", `containers.reserved[cpu]: is unknown; only "memory" and "pids"`},
		{"containers: {reserved: {mem: 1Gi}}", "containers.reserved[mem]: is unknown"},
		{"containers: {reserved: {memory: 128m}}", "containers.reserved[memory]: is 1, in bytes; must be 0 or at"},
		{"containers: {reserved: {memory: much}}", "such as {memory: 1Gi, pids: 4096}"},
		{"containers: {reserved: {pids: -1}}", "containers.reserved"},
		{"containers: {podPIDs: 3}", "containers.podPIDs: is 3"},
		{"containers: {cgroup: pods}", "containers.cgroup: "},
		{"containers: {runtimeClasses: {a: ''}}", "containers.runtimeClasses[a]: "},
		{"containers: {unsafeSysctls: [vm.swappiness]}", "containers.unsafeSysctls[0]: "},
		{"containers: {userIDs: {first: 100000, count: 65536}}", "containers.userIDs.first: is 100000"},
		{"containers: {userIDs: {count: -1}}", "containers.userIDs.count: is -1; must be a whole number from 0"},
		{"logs: {dir: log}", `logs.dir: is "log"; must be an absolute path, or "off"`},
		{"nodeAPI: {listen: ':102500'}", `nodeAPI.listen: is ":102500"`},
		{"csi: {timeout: 5}", "csi.timeout: is 5; must be a time"},
		{"logs: {fileSize: 10MB}", `logs.fileSize: is "10MB"; must be a size`},
		{"pressure: {disk: 10%}", "pressure.disk: "},
		{"pressure: {memory: -1}", "pressure.memory: "},
		{"pressure: {reserve: -1}", "pressure.reserve: "},
		{"backups: {every: often}", "backups.every: "},
		{"backups: {keep: -1}", "backups.keep: "},
		{"backups: {dir: /mnt/nas2, mount: /mnt/nas}", "backups.mount: "},
		{"backups: {command: rclone}", "backups.command: "},
		{"backups: {command: [rclone copy]}", "backups.command[0]: "},
		{"backups: {commandTimeout: -1s}", "backups.commandTimeout: "},
		{"initialTaints: [a]", "initialTaints[0]: "},
	} {
		writeText(t, "settings.yaml", c.text)
		expectOperatorsWords(t, expectRun(t, options, "status", 1, "settings.yaml: "), c.want)
	}
}

func TestSettingsSet(t *testing.T) {
	const before = "dir: node\n# for the VPN\nnetwork:\n  mtu: 1500 # measured\nlogs:\n"
	options := useSettings(t, "")
	writeText(t, "settings.yaml", before)

	expectRun(t, options, "settings set network.mtu 100", 1, "settings.yaml is unchanged: network.mtu: is 100")
	expectRun(t, options, "settings set network.mut 1400", 1, `unknown field "network.mut"`)
	expectRun(t, options, "settings set dir.below a", 1, "there is no such setting")
	expectRun(t, options, "settings set join [", 1, "no value in YAML")
	if got := readText("settings.yaml"); got != before {
		t.Fatalf("a refusal has changed the file:\n%s", got)
	}

	expectRun(t, options, "settings set network.mtu 1400", 0, "Saved settings.yaml")
	expectRun(t, options, "settings set network.wireguard.enabled true", 0, "")
	expectRun(t, options, "settings set logs.files 3", 0, "")

	const want = "dir: node\n# for the VPN\nnetwork:\n  mtu: 1400 # measured\n  wireguard:\n    enabled: true\nlogs:\n  files: 3\n"
	if got := readText("settings.yaml"); got != want {
		t.Errorf("the file has:\n%s", got)
	}

	// The command also mends a file that no other command accepts, and makes one that is missing.
	writeText(t, "settings.yaml", "failover: soon")
	expectRun(t, options, "settings set failover null", 0, "")
	expectRun(t, options, "settings set join [a,b] -config new.yaml", 0, "")
	if got := readText("new.yaml"); got != "join: [a, b]\n" {
		t.Errorf("the new file has:\n%s", got)
	}
}

func TestPageOfSettingsIsValid(t *testing.T) {
	page := firstBlock(readSections("configuration.md")["Write a settings file"], "yaml")
	expectRun(t, useSettings(t, page), "unit", 0, "[Unit]")
}
