# The .deb and .rpm packages, for nFPM. build.sh runs it in a directory with the files that are named here.
name: go-api-gateway-pro
version: ${VERSION}
arch: ${ARCH}
description: API gateway whose rate limits hold across a cluster
homepage: https://github.com/go-api-gateway-pro/gateway
maintainer: go-api-gateway-pro <https://github.com/go-api-gateway-pro/gateway/issues>
license: MIT
section: net

depends: [systemd]
recommends: [ca-certificates]   # for Let's Encrypt, JWKS and https upstreams

# The configuration is not in the package, because each installation gets its own secrets: see postinstall.sh.
contents:
  - {src: gateway, dst: /usr/bin/gateway, file_info: {mode: 0755}}
  - {src: gateway.service, dst: /usr/lib/systemd/system/gateway.service, file_info: {mode: 0644}}
  - {src: sysusers.conf, dst: /usr/lib/sysusers.d/gateway.conf, file_info: {mode: 0644}}
  - {src: LICENSE, dst: /usr/share/doc/go-api-gateway-pro/copyright, file_info: {mode: 0644}}

scripts:
  postinstall: postinstall.sh
  preremove: preremove.sh
  postremove: postremove.sh

rpm: {buildhost: localhost}     # so that a release can be reproduced on another machine
