// Terminates TLS for one backend and, like Traefik, advertises only HTTP through ALPN.
// Arguments: a PEM file with the certificate and key, and the backend's address. Prints its own port.
package main

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"os"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func forward(from, to net.Conn) {
	defer to.Close()
	io.Copy(to, from)
}

func main() {
	config := &tls.Config{NextProtos: []string{"h2", "http/1.1"}}
	config.Certificates = append(config.Certificates, must(tls.LoadX509KeyPair(os.Args[1], os.Args[1])))
	listener := must(tls.Listen("tcp", "127.0.0.1:0", config))
	fmt.Println(listener.Addr().(*net.TCPAddr).Port)
	for {
		client, backend := must(listener.Accept()), must(net.Dial("tcp", os.Args[2]))
		go forward(client, backend)
		go forward(backend, client)
	}
}
