<project xmlns="http://maven.apache.org/POM/4.0.0">
  <!-- The jars of the test broker. Kafka's own POM pins every transitive version. -->
  <modelVersion>4.0.0</modelVersion>
  <groupId>laminar</groupId>
  <artifactId>test-broker</artifactId>
  <version>0</version>
  <dependencies>
    <dependency>
      <groupId>org.apache.kafka</groupId>
      <artifactId>kafka_2.13</artifactId>
      <version>3.9.1</version>
    </dependency>
  </dependencies>
</project>
