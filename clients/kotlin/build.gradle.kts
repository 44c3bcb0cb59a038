// NEVER RUN; see settings.gradle.kts. The library for the JVM, with the native library of the machine
// on which `cargo xtask bindings build` has filled `src/generated`.
plugins {
    kotlin("jvm") version "2.3.20"
    kotlin("android") version "2.3.20" apply false
    id("com.android.library") version "8.13.0" apply false
    `java-library`
}

allprojects {
    group = "dev.synod"
    version = "0.3.0"
}

kotlin.sourceSets.main { kotlin.srcDir("src/generated/kotlin") }

sourceSets.main { resources.srcDir("src/generated/resources") }

dependencies {
    api("org.jetbrains.kotlinx:kotlinx-coroutines-core:1.8.0")
    implementation("net.java.dev.jna:jna:5.17.0")
}
