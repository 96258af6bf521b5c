// Package image keeps container images on a machine. A [Store] pulls images from registries, reads them from archives
// or builds them from a program. The store unpacks their layers for overlayfs, and removes old images when the disk
// fills.
//
//	store, err := image.Open(image.Config{Dir: "/var/lib/app/images"})
//	img, err := store.Pull(ctx, "postgres:17", image.PullOptions{Lease: "db-0"})
//	// mount img.Layers, and run img.Entrypoint
//	err = store.Release("db-0")
//
// A lease keeps an image's files until it is released, also across restarts of the program. Without a lease, the files
// may be removed at any time.
//
// Each blob and each layer is checked against its digest, and is on disk before an image that has it is returned. A
// pull that is interrupted resumes where it stopped, also in a later call or after a restart. An image that is invalid,
// too large or does not fit leaves nothing. An image that was pulled with one of a caller's credentials is served from
// the store only for credentials that its registry has accepted.
//
// Each layer is unpacked on a thread that ends afterwards. A program that starts processes with Pdeathsig must do so
// from a goroutine that stays locked to its thread (https://go.dev/issue/27505).
//
// The store needs Linux, and root or the root of a user namespace (Linux 5.11).
// https://github.com/clusterparts/clusterparts/blob/main/docs/cluster/containers.md is the guide.
package image
