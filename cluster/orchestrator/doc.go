// Package orchestrator is the whole program of a machine in a container orchestrator. The program has containers, a
// registry, gateways, Kubernetes' API and a dashboard, and commands for joining, tokens, backups and images.
//
//	func main() { orchestrator.Main(orchestrator.Options{}) }
//
// That is the command "orchestrator". To make an orchestrator of your own, fill in [Options]:
//
//   - Name gives the program its own directory, settings file, environment variables and systemd unit.
//   - Controllers and Kinds add your own objects, which kubectl can read and write.
//   - Addons add features to each node, such as CSI drivers or WireGuard.
//   - Settings is your own section of the settings file.
//   - Commands are your own commands. A [Command] runs in the caller's process, in the running node, or in both.
//   - Configure can change the configuration of the node and of the API, by the settings and the node's role.
//
// Later releases will add commands, settings and addons, but they will not displace yours. Your settings are in the
// section "custom", which this package never uses. Your commands and addons take precedence over built-in ones with the
// same name.
//
// A node needs Linux, root, and runc or crun. The package builds on other systems, so that [Run] can test commands and
// settings there.
//
// https://github.com/clusterparts/clusterparts/blob/main/cluster/orchestrator/docs/extending.md explains a whole
// program, and https://github.com/clusterparts/clusterparts/blob/main/cluster/orchestrator/docs/README.md has the
// built-in commands, and leads to the settings.
package orchestrator
