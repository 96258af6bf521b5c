package orchestrator_test

import "testing"

func TestGatewaySettingsOfTheDocsAreValid(t *testing.T) {
	sections := readSections(workloadsPage)
	options := useSettings(t, "")

	texts := []string{"gateway: {acme: 'https://acme.example.com/directory'}", "gateway: {acme: '', workers: ''}"}
	for _, heading := range []string{
		"Get TLS certificates with ACME", "Run gateways on workers", "Announce load balancer addresses",
	} {
		texts = append(texts, firstBlock(sections[heading], "yaml"))
	}

	for _, text := range texts {
		writeText(t, "settings.yaml", text)
		expectRun(t, options, "unit", 0, "[Unit]")
	}
}

func TestBadGatewaySettingsAreRefusedWhenTheFileIsRead(t *testing.T) {
	const acme = "acme: {directory: 'https://ca.test', "
	options := useSettings(t, "")
	for _, c := range []struct{ text, want string }{
		{"http: nowhere", `gateway.http: is "nowhere"; must be "ip:port"`},
		{"https: ':70000'", "gateway.https: "},
		{"holdPorts: 2h", "gateway.holdPorts: "},
		{"grace: -1s", "gateway.grace: "},
		{"service: gateways", "gateway.service: "},
		{"boundary: {hosts: mine}", `gateway.boundary.hosts: is "mine"; must be "shared"`},
		{"boundary: {owners: {shop.test: []}}", "gateway.boundary.owners[shop.test]: "},
		{"boundary: {sharedServices: [login]}", "gateway.boundary.sharedServices[0]: "},
		{"policyNamespace: Edge", "gateway.policyNamespace: "},
		{"policyLabels: {a b: c}", "gateway.policyLabels: "},
		{"workers: 'a in'", "gateway.workers: "},
		{"loadBalancerWorkers: {role: edge}", "gateway.loadBalancerWorkers: "},
		{"acme: 'http://ca.test'", "gateway.acme: the directory is "},
		{"acme: {email: ops@example.com}", "gateway.acme: the directory is "},
		{acme + "email: ops}", "gateway.acme.email: "},
		{acme + "keyID: a}", "gateway.acme.macKey must be given together"},
		{acme + "keyID: a, macKey: '?'}", "gateway.acme.macKey: "},
		{acme + "issuers: a}", "gateway.acme: issuers: "},
		{acme + "issuer: [a]}", `gateway.acme: unknown field "issuer"`},
	} {
		writeText(t, "settings.yaml", "gateway: {"+c.text+"}")
		expectOperatorsWords(t, expectRun(t, options, "status", 1, "settings.yaml: "), c.want)
	}
}
