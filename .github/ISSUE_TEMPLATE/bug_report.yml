name: Bug report
description: The gateway does not do what its documentation says.
body:
  - type: markdown
    attributes:
      value: >
        **Do not report a vulnerability here.** Follow
        [SECURITY.md](https://github.com/go-api-gateway-pro/gateway/blob/main/SECURITY.md#reporting-a-vulnerability)
        instead. This issue is public, so remove tokens, keys and private names from everything that you paste.

  - type: textarea
    id: problem
    attributes:
      label: What happened, and what did you expect?
      description: Include the steps to reproduce it, such as a `curl -i` command, and the log lines from that time.
    validations:
      required: true

  - type: input
    id: version
    attributes:
      label: Version
      description: The output of `gateway version`.
    validations:
      required: true

  - type: textarea
    id: configuration
    attributes:
      label: Configuration, without secrets
      description: >
        The parts of your file that matter, with its `${VARIABLES}` as they are. Remove the secrets that are written
        in it, also those in URLs and headers.
      render: yaml

  - type: textarea
    id: status
    attributes:
      label: Status
      description: >
        The output of `gateway status`, if a node runs. It reads the admin token from
        `ADMIN_TOKEN`. With Docker Compose,
        [run the commands in a node](https://github.com/go-api-gateway-pro/gateway/blob/main/docs/operate/compose.md#run-commands).
      render: text
