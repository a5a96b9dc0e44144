package helm

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// The address of the tests, the API server and the DNS server, on the bridge that connects the pods.
const gateway, gateway6 = "10.77.0.1", "fd77::1"

// The pods of this namespace are in an IPv6 cluster. They use IPv4 only to reach the DNS server.
const ipv6Namespace = "ipv6"

func ip(commands ...string) error {
	command := exec.Command("ip", "-batch", "-")
	command.Stdin = strings.NewReader(strings.Join(commands, "\n"))
	_, err := output(command)
	return err
}

// Creates the bridge, and resolves names with lookUp from now on.
func startNetwork(t *testing.T, directory string, lookUp func(name string) []net.IP) {
	check(t, ip("link set lo up", "link add pods type bridge", "link set pods address 02:00:00:00:00:01",
		"address add "+gateway+"/16 dev pods", "address add "+gateway6+"/64 dev pods nodad", "link set pods up"))
	resolver := filepath.Join(directory, "resolv.conf")
	check(t, os.WriteFile(resolver, []byte("nameserver "+gateway+"\nsearch cluster.local default.svc.cluster.local\noptions ndots:5\n"), 0o644))
	check(t, syscall.Mount(resolver, "/etc/resolv.conf", "", syscall.MS_BIND, ""))
	// For `ip netns`. It would hide the file above if that is a link into /run, as with systemd-resolved.
	target := must(filepath.EvalSymlinks("/etc/resolv.conf"))(t)
	check(t, syscall.Mount("tmpfs", "/run", "tmpfs", 0, ""))
	if strings.HasPrefix(target, "/run/") {
		check(t, errors.Join(os.MkdirAll(filepath.Dir(target), 0o755), os.Symlink(resolver, target)))
	}
	// Each container mounts its Secrets over this directory.
	check(t, os.Mkdir("/run/secrets", 0o755))

	socket := must(net.ListenPacket("udp", gateway+":53"))(t)
	t.Cleanup(func() { _ = socket.Close() })
	go func() {
		query := make([]byte, 512)
		for {
			length, sender, err := socket.ReadFrom(query)
			if err != nil {
				return
			}
			_, _ = socket.WriteTo(respond(query[:length], lookUp), sender)
		}
	}()
}

// Responds to a DNS query (RFC 1035, section 4.1) with A or AAAA records.
func respond(query []byte, lookUp func(name string) []net.IP) []byte {
	const header, typeA, typeAAAA, nameError = 12, 1, 28, 3
	var labels []string
	end := header
	for ; query[end] != 0; end += 1 + int(query[end]) {
		labels = append(labels, string(query[end+1:end+1+int(query[end])]))
	}
	addresses := lookUp(strings.Join(labels, "."))
	response := append([]byte{query[0], query[1], 0x85, 0x80, 0, 1, 0, 0, 0, 0, 0, 0}, query[header:end+5]...)
	if len(addresses) == 0 {
		response[3] |= nameError
	}
	for _, address := range addresses {
		kind := byte(typeAAAA)
		if address.To4() != nil {
			kind, address = typeA, address.To4()
		}
		if query[end+2] == kind {
			response[7]++
			response = append(append(response, 0xc0, header, 0, kind, 0, 1, 0, 0, 0, 0, 0, byte(len(address))), address...)
		}
	}
	return response
}

// Creates the network namespace of a pod, and returns its name and its address. No address is used twice.
func addPodNetwork(number int, isIPv6 bool) (string, net.IP, error) {
	name, address := fmt.Sprint("pod", number), net.IPv4(10, 77, byte(1+number/200), byte(1+number%200))
	err := errors.Join(
		ip("netns add "+name, "link add "+name+" type veth peer name eth0 netns "+name, "link set "+name+" master pods up"),
		exec.Command("ip", "-n", name, "address", "add", address.String()+"/16", "dev", "eth0").Run(),
		exec.Command("ip", "-n", name, "link", "set", "eth0", "up").Run(),
		exec.Command("ip", "-n", name, "link", "set", "lo", "up").Run(),
	)
	if isIPv6 {
		address = net.ParseIP(fmt.Sprintf("%s:%x", gateway6, number))
		err = errors.Join(err, exec.Command("ip", "-n", name, "address", "add", address.String()+"/64", "dev", "eth0", "nodad").Run())
	}
	return name, address, err
}
