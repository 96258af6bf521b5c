# What the scripts that boot a guest in QEMU share. Sourced after lib.sh. They need root on Debian for amd64.
need_debian_root
[ "$(uname -m)" = x86_64 ] || not_run "the guest runs this machine's programs, and needs amd64"
kernels=$root/.cache/kernels

# fetch_kernel 5.10|debian: that of Debian 11, or that of this machine's Debian. It sets release.
fetch_kernel() {
	local package deb
	if ! command -v qemu-system-x86_64 depmod busybox mkfs.ext4 | wc -l | grep -qx 4; then
		install_packages qemu-system-x86 busybox-static kmod e2fsprogs
	fi
	case $1 in
	5.10) package=linux-image-5.10.0-46-amd64 ;;
	debian) package=$(apt-cache depends linux-image-amd64 | awk '$1 == "Depends:" { print $2 }') ;;
	*) echo "there is no kernel $1; choose 5.10 or debian" >&2 && exit 2 ;;
	esac
	release=${package#linux-image-}
	[ ! -f "$kernels/lib/modules/$release/modules.dep" ] || return 0
	mkdir -p "$kernels"
	if [ "$1" = debian ]; then
		env -C "$kernels" apt-get download -q "$package" >/dev/null 2>&1
	else
		deb=${package}_5.10.262-1_amd64.deb
		curl -sSfL -o "$kernels/$deb" \
			"$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian-Security' | sed -n 1p)pool/updates/main/l/linux-signed-amd64/$deb"
		sha256sum --quiet -c <<<"6d89bdf9a7c4458c64de7221edfb8e7b2c3279012636e4bb9d6bba4e6b7a67eb  $kernels/$deb"
	fi
	dpkg --fsys-tarfile "$kernels/$package"_*.deb | tar -xC "$kernels" --exclude '*/drivers/gpu' --exclude '*/drivers/media' --transform 's,^\./usr/lib/,./lib/,'
	rm "$kernels/$package"_*.deb
	depmod -b "$kernels" "$release"
}

# fetch_crun: Debian's, as $guest_crun. That of conda-forge is built without eBPF, and so starts no container as root on cgroup v2.
# It is not installed, since it refuses a machine that has both versions of cgroups.
guest_crun=$root/.cache/crun/usr/bin/crun
fetch_crun() {
	dpkg -s libyajl2 >/dev/null 2>&1 || install_packages libyajl2
	[ ! -x "$guest_crun" ] || return 0
	mkdir -p "$root/.cache/crun"
	(cd "$root/.cache/crun" && apt-get download -q crun >/dev/null 2>&1 && dpkg -x crun_*.deb .)
}

# fetch_runsc: gVisor's runtime from Debian 13, as $guest_runsc. It is linked statically, and is not installed.
guest_runsc=$root/.cache/runsc/usr/bin/runsc
fetch_runsc() (
	[ ! -x "$guest_runsc" ] || return 0
	mkdir -p "$root/.cache/runsc/lists/partial" && cd "$root/.cache/runsc"
	mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
	echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg target=Packages] $mirror trixie main" >sources.list
	apart=(-q -o "Dir::Etc::SourceList=$PWD/sources.list" -o Dir::Etc::SourceParts=- -o "Dir::State::Lists=$PWD/lists" -o "Dir::Cache=$PWD")
	apt-get "${apart[@]}" update >/dev/null && apt-get "${apart[@]}" download runsc >/dev/null && dpkg -x runsc_*.deb .
)

# begin_initramfs DIR MODULE...: busybox, and the first lines of an init, which load these modules and those for the host's files.
begin_initramfs() {
	local modules
	rm -rf "$1" && mkdir -p "$1/new"
	modules=$(modprobe -d "$kernels" -S "$release" --show-depends -a virtio_pci 9pnet_virtio 9p "${@:2}" | awk '$1 == "insmod" && !seen[$2]++ { print $2 }')
	cp /bin/busybox $modules "$1"
	printf '#!/busybox sh\n' >"$1/init"
	printf '/busybox insmod /%s\n' $(basename -a $modules) >>"$1/init"
	chmod +x "$1/init"
}

# boot DIR MINUTES FLAG...: runs DIR/initramfs on one emulated CPU, without a network card. The guest can mount this machine's
# root read-only, as "host". What it prints is also in DIR/console. The CPU lacks three features that are slow to emulate.
boot() {
	(cd "$1/initramfs" && find . | busybox cpio -o -H newc) >"$1/initrd"
	timeout "$2m" qemu-system-x86_64 -m 2G -cpu max,erms=off,la57=off,smap=off -nographic -no-reboot -nic none \
		-kernel "$kernels/boot/vmlinuz-$release" -initrd "$1/initrd" \
		-append 'console=ttyS0 quiet panic=-1 mitigations=off' \
		-virtfs local,path=/,mount_tag=host,security_model=none,readonly=on,multidevs=remap "${@:3}" </dev/null | tee "$1/console"
}
