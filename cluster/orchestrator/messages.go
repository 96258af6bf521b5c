package orchestrator

import (
	"log/slog"
	"regexp"
	"strings"

	"github.com/clusterparts/clusterparts"
)

// The library speaks to programmers, of its fields and methods. This file turns its messages into an operator's words:
// settings and commands.

// rewordError returns the text of an error.
func (p *program) rewordError(err error) string {
	text := err.Error()
	for _, fault := range listFieldErrors(err) {
		if name, found := findSetting(strings.TrimSuffix(fault.Object+"."+fault.Path, ".")); found {
			text = strings.ReplaceAll(text, fault.Error(), name+": "+fault.Reason)
		}
	}

	return p.reword(text)
}

func listFieldErrors(err error) (faults []*clusterparts.FieldError) {
	switch err := err.(type) { //nolint:errorlint // it walks the tree itself
	case *clusterparts.FieldError:
		return append(faults, err)
	case interface{ Unwrap() error }:
		return listFieldErrors(err.Unwrap())
	case interface{ Unwrap() []error }:
		for _, inner := range err.Unwrap() {
			faults = append(faults, listFieldErrors(inner)...)
		}
	}

	return faults
}

// mentionedField matches "Config.Token" in a sentence, and the "cluster.Config: Token" of a FieldError that has come
// from another process, as text.
var mentionedField = regexp.MustCompile(`\b([a-z]+\.)?[A-Z]\w*(\.|: )[A-Z]\w*(\.[A-Z]\w*|\[[^\]]*\])*`)

// reword is for any text of the library: an error, a line of the log, a node condition.
func (p *program) reword(text string) string {
	return mentionedField.ReplaceAllStringFunc(p.phrases.Replace(text), func(mention string) string {
		if name, found := findSetting(strings.Replace(mention, ": ", ".", 1)); found {
			return name
		}
		return mention
	})
}

// rewordLogAttribute is for slog.HandlerOptions.ReplaceAttr, which also gets the message.
func (p *program) rewordLogAttribute(_ []string, attribute slog.Attr) slog.Attr {
	switch value := attribute.Value.Any().(type) {
	case string:
		return slog.String(attribute.Key, p.reword(value))
	case error:
		return slog.String(attribute.Key, p.rewordError(value))
	}

	return attribute
}

// newPhrases covers what no tag can: methods, and fields that a message names without their struct.
// TestNoMessageOfTheLibraryKeepsAGoName finds the messages that need a phrase.
func newPhrases(programName string) *strings.Replacer {
	command := func(line string) string { return `"` + programName + " " + line + `"` }

	return strings.NewReplacer(
		"joining with Config.Token", "joining",
		"there is no Config.Token", "there is no token",
		"apiserver: listening on Config.Listen", "api.listen",
		"listening, as Config.HTTP and HTTPS say", "listening on gateway.http and gateway.https",
		"cluster: PodNetwork.Mode Namespaces", "opening the network of the pods",
		"only with PodNetwork.VXLAN", "only with network.vxlan or network.wireguard",
		"names until it gets one", "names until it gets one, or network.resolvers names one",
		"dns.ForwardConfig: ResolvConf: ", "",
		"cluster: Parts.Forward: ", "",
		": is no pool: service.PoolConfig: Prefixes", "",
		": Labels: key ", ": key ",
		"any address in Join", "any of the servers",
		"Dir/claims", `the subdirectory "claims"`,
		"a token for this Name", "a token for this name",
		"Dir is a server's: see Node.Demote", "this node is a server: run "+command("leave")+" first",
		"Dir has a server's store: Demote that server, or remove Dir/store",
		"this node has a server's store: run "+command("leave")+", or "+command("uninstall"),
		"Node.Leave", command("leave"),
		"Node.Forget", command("forget"),
		"Server.RotateAuthority", command("rotate -logins"),
		"; Node.Logs has its output", `; "kubectl logs" has its output`,
		"Demote or Forget that first", "remove that first, with "+command("leave")+" or "+command("forget"),
		"Forget that node first", "remove that node first with "+command("forget"),
		"so Forget it", "so remove it with "+command("forget"),
		"or Forget them", "or remove them with "+command("forget"),
		"upgrade it, or Forget it", "upgrade it, or remove it with "+command("forget"),
		"use Recover if", "use "+command("recover")+" if",
		"restart all nodes with RecoverFrom", "use "+command("recover")+" on",
		"docs/operations/raftstore.md#a-lost-majority", "docs/orchestrator/runbooks.md#the-majority-is-lost-for-good",
		"it needs an empty Dir", "it needs "+command("leave")+" and "+command("uninstall")+" first",
		"empty the directory and let the node rejoin", `move the subdirectory "store" away and let the node join again`,
		"empty this node's directory", `move the subdirectories "store" and "credentials" away`,
		"stop it, empty its directory", `stop it, move its subdirectories "store" and "credentials" away`,
		"the server is not of the cluster that the credential is for",
		"the server belongs to another cluster than this node's key or token, or was restored from a backup that is "+
			"older than a "+command("rotate")+` (then move the subdirectory "worker" or "credentials" away, `+
			"and join with a new token)",
		"has Mode Namespaces and NodeBits", "has nodeBits",
		"the cluster has Namespaces and", "the cluster has",
		"each side needs the other's first key in Config.Keys", "the peer may belong to another cluster",
		"a store (Config.Listen)", "a server's port for nodes",
		"no node was met, and without BootstrapExpect this one forms none", "no other server was met",
		", because BootstrapExpect is set neither here nor there", " without "+command("restore")+" on one of them",
		"not counted: no BootstrapExpect", "not counted: not prepared by "+command("bootstrap"),
		" and ignored Join, because BootstrapExpect is 1; set it to 0 to join",
		", because "+command("bootstrap")+" was told to expect one server",
		"Timeouts.Backend has passed", "the route's timeout for its backend has passed",
		"Timeouts.Request has passed", "the route's timeout has passed",
		"within Limits.Connect", "in time",
		"no gateway without Config.Workers", "no gateway without gateway.workers",
		"no addresses without Config.Workers", "no addresses without gateway.loadBalancerWorkers",
	)
}
