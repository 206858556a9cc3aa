/// The shell code around the README's quick start, and the commands of docs/how-to/deploy/install.md that form a cluster.
enum InstallSandbox {
    /// Makes this shell's namespaces the machine build-1, and adds build-2 and build-3.
    ///
    /// `apt`, `systemctl`, `ssh` and `scp` are scripts; `scripts/soak packages` has the real ones.
    static let machines = #"""
        unset PEERBUILD_CONFIG
        { echo 127.0.0.1 localhost; for n in 1 2 3; do echo 10.9.0.$n build-$n; done; } >hosts
        touch nodes peerbuild_0_amd64.deb
        printf '[registry."docker.io"]\nmirrors = ["build-1:5000"]\n[registry."build-1:5000"]\nhttp = true\n' >mirror.toml
        script() { cat >"bin/$1"; chmod +x "bin/$1"; }
        script boot <<'END'
        #!/bin/sh -e
        hostname build-$1
        mount -t tmpfs tmpfs /run
        mkdir -p /run/etc /run/work /run/home /run/systemd/system
        cp ~/hosts /run/etc
        mount -t overlay overlay -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/work /etc
        rm -rf /etc/peerbuild
        mount -t tmpfs tmpfs /usr/share/doc
        mkdir /usr/share/doc/peerbuild
        cp -r "$REPOSITORY/examples" /usr/share/doc/peerbuild
        ip link set lo up
        ip address add 10.9.0.$1/24 dev eth$1
        ip link set eth$1 up
        END
        script apt <<'END'
        #!/bin/sh
        mkdir -p /etc/peerbuild
        { echo "root = '$HOME/$(hostname)'"; cat "$REPOSITORY/packaging/peerbuild.toml" ~/mirror.toml; } >/etc/peerbuild/peerbuild.toml
        END
        # As in systemd, `enable --now` leaves a running node alone.
        script systemctl <<'END'
        #!/bin/bash -e
        name=$(hostname) running=$(cat /run/node.pid 2>/dev/null || true)
        case $* in
            'cat peerbuild.service') exit ;;
            'enable --now peerbuild') [ -z "$running" ] || exit 0 ;;
            'stop peerbuild.socket peerbuild.service') [ -z "$running" ] || kill $running ;;
            *) exit 1 ;;
        esac
        while [ -n "$running" ] && grep -qs '^State:.[^Z]' /proc/$running/status; do sleep 0.1; done
        rm -f /run/node.pid
        [ $1 = enable ] || exit 0
        peerbuild node --drain-timeout 0 >~/$name.log 2>&1 &
        echo $! | tee /run/node.pid >>~/nodes
        until peerbuild status --context default >/dev/null 2>&1; do kill -0 $! || { cat ~/$name.log; exit 1; }; sleep 0.1; done
        END
        script ssh <<'END'
        #!/bin/sh
        host=$1 && shift
        exec nsenter -t "$(cat ~/$host.pid)" -n -m -u sh -c "cd /run/home || cd; $*"
        END
        script scp <<'END'
        #!/bin/bash
        host=${!#}
        cp -rp "${@:1:$#-1}" "/proc/$(cat ~/"${host%:}".pid)/root/run/home"
        END
        stop() {
            [ $? = 0 ] || tail -n 20 ~/build-?.log || true
            peerbuild connect --stop || true
            kill $(cat ~/nodes) 2>/dev/null || true
            # The test runner starts programs with SIGTERM blocked.
            kill -KILL $(jobs -pr) || true
            for node in $(cat ~/nodes); do while grep -qs '^State:.[^Z]' /proc/$node/status; do sleep 0.1; done; done
            wait
        }
        trap stop EXIT

        ip link add eth1 type bridge
        echo $$ >build-1.pid
        for n in 2 3; do
            unshare --net --mount --uts sh -c "echo \$\$ >build-$n.pid; exec sleep 600" &
            until [ -s build-$n.pid ]; do sleep 0.05; done
            ip link add port$n master eth1 up type veth peer name eth$n netns $!
            ssh build-$n boot $n 2>/dev/null
        done
        boot 1
        """#

    /// Checks that the last build has reached a cluster, and that commands need no flags.
    static let checks = #"""
        set -x
        peerbuild history ls | grep -m 1 hello | grep -w admin
        for attempt in $(seq 300); do [ "$(peerbuild status | grep -cw alive)" != 3 ] || break; sleep 0.1; done
        [ "$(peerbuild status | grep -cw alive)" = 3 ]
        for n in 1 2 3; do peerbuild dashboard -H tcp://build-$n:1234 2>/dev/null | grep '^https://10.9.0.[123]:7980/#'; done
        mkdir app
        printf 'FROM scratch\nCOPY Dockerfile /\n' >app/Dockerfile
        peerbuild build -H tcp://build-3:1234 app 2>&1 | grep -F '[live] https://10.9.0.'
        kill -KILL $(cat nodes) 2>/dev/null || true
        while peerbuild status >/dev/null 2>&1; do sleep 0.1; done
        (peerbuild build app 2>&1 || true) | grep 'no node reachable.*the context build-1'
        set +x
        echo all checks passed
        """#
}
