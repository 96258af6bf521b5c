// Package overlay stacks an image's layers with Linux's overlayfs, on threads that are thrown away, so that the host
// never sees a mount.
package overlay
