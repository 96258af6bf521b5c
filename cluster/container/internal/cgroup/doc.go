// Package cgroup reads and removes the cgroups that an OCI runtime makes, in both versions.
package cgroup
