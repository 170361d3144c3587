<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>Weft</short>
  <description>Connections and tunnels between the hosts of a Weft container network.</description>
  <port protocol="tcp" port="6783"/>
  <port protocol="udp" port="6783-6785"/>
  <protocol value="esp"/>
</service>
